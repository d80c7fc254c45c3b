// SPDX-License-Identifier: Apache-2.0

// A watcher, a lock holder and a lock waiter with clientv3. ../README.md has the lines that it reads and prints.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const ttlSeconds = 45

func main() {
	endpoints, lock := strings.Split(os.Args[1], ","), "election/"+os.Args[2]
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints, Username: "app", Password: "secret"})
	if err != nil {
		panic(err)
	}
	release := make(chan struct{})
	go run("watcher", func() error { return watch(client, "watcher") })
	go run("holder", func() error { return hold(client, lock, release) })
	for orders := bufio.NewScanner(os.Stdin); orders.Scan(); {
		switch orders.Text() {
		case "wait":
			go run("waiter", func() error { return wait(client, lock) })
		case "watch":
			// A new Watcher opens its own stream, and the library logs in for each stream.
			go run("latecomer", func() error { return watch(clientv3.NewWatcher(client), "latecomer") })
		case "release":
			close(release)
		}
	}
}

func run(role string, work func() error) {
	if err := work(); err != nil {
		fmt.Println(role, "ended", err)
	}
}

func watch(watcher clientv3.Watcher, role string) error {
	for response := range watcher.Watch(context.Background(), "sequence", clientv3.WithRev(1)) {
		if err := response.Err(); err != nil {
			return err
		}
		for _, event := range response.Events {
			fmt.Println(role, "saw", string(event.Kv.Value))
		}
	}
	return errors.New("the library closed the channel")
}

func hold(client *clientv3.Client, lock string, release <-chan struct{}) error {
	session, mutex, err := acquire(client, lock)
	if err != nil {
		return err
	}
	fmt.Println("holder acquired")
	select {
	case <-session.Done():
		return concurrency.ErrSessionExpired
	case <-release:
	}
	if err := mutex.Unlock(context.Background()); err != nil {
		return err
	}
	fmt.Println("holder released")
	return nil
}

func wait(client *clientv3.Client, lock string) error {
	session, _, err := acquire(client, lock)
	if err != nil {
		return err
	}
	fmt.Println("waiter acquired")
	<-session.Done()
	return concurrency.ErrSessionExpired
}

func acquire(client *clientv3.Client, lock string) (*concurrency.Session, *concurrency.Mutex, error) {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(ttlSeconds))
	if err != nil {
		return nil, nil, err
	}
	mutex := concurrency.NewMutex(session, lock)
	return session, mutex, mutex.Lock(context.Background())
}
