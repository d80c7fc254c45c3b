// SPDX-License-Identifier: Apache-2.0

// This program is etcd in the version that go.mod names. Tests build it for the moves from etcd and back.
package main

import (
	"os"

	"go.etcd.io/etcd/server/v3/etcdmain"
)

func main() {
	etcdmain.Main(os.Args)
}
