// SPDX-License-Identifier: Apache-2.0

// Does the steps of ../README.md with etcd's Go client. The test builds this file with each version's go.mod.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const keys, renewals, ttl = 40, 3, 600

func key(i int) string { return fmt.Sprintf("k/%d", 100+i) }

func value(i int) string { return strings.Repeat(key(i), 1+i%2*200_000) }

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}

func check(holds bool, what string) {
	if !holds {
		log.Fatalf("wrong %s", what)
	}
}

func checkPair(i int, k, v []byte) { check(string(k) == key(i) && string(v) == value(i), key(i)) }

func connect(urls, authority string) *clientv3.Client {
	config := clientv3.Config{Endpoints: strings.Split(urls, ",")}
	if strings.HasPrefix(urls, "https:") {
		config.TLS = &tls.Config{RootCAs: x509.NewCertPool()}
		check(config.TLS.RootCAs.AppendCertsFromPEM(must(os.ReadFile(authority))), "certificate")
	}
	return must(clientv3.New(config))
}

func main() {
	ctx, c := context.Background(), connect(os.Args[1], os.Args[2])
	put := func(i int) { check(must(c.Put(ctx, key(i), value(i))).Header.Revision == int64(i+2), "revision") }
	for i := range keys {
		put(i)
	}
	fmt.Println("ok puts")

	list := must(c.Get(ctx, "k/", clientv3.WithPrefix())).Kvs
	check(len(list) == keys, "count")
	for i, kv := range list {
		checkPair(i, kv.Key, kv.Value)
	}
	fmt.Println("ok lists")

	watching, cancel := context.WithCancel(ctx)
	watch := c.Watch(watching, "k/", clientv3.WithPrefix(), clientv3.WithRev(2))
	for seen := 0; seen <= keys; {
		answer, open := <-watch
		check(must(open, answer.Err()), "end of the watch")
		for _, event := range answer.Events {
			checkPair(seen, event.Kv.Key, event.Kv.Value)
			if seen++; seen == keys {
				put(keys)
			}
		}
	}
	cancel()
	fmt.Println("ok watches")

	lease := must(c.Grant(ctx, ttl)).ID
	for range renewals {
		check(must(c.KeepAliveOnce(ctx, lease)).TTL == ttl, "TTL")
	}
	fmt.Println("ok leases")
}
