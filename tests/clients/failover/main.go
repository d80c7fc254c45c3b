// SPDX-License-Identifier: Apache-2.0

// Measures what etcd's Go client experiences during a fault.
//
// Owns      the load: 200 requests per second, and nine more clients with a lease and a watch each.
// Holds     a latency counts from the time at which its request was due, so a stall hides no request.
// Never     causes the fault: its caller does, after the first line of output.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	etcd "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	requestsPerSecond = 200
	slowLatency       = 200 * time.Millisecond
	requestTimeout    = 5 * time.Second
	sessions          = 9
	leaseSeconds      = 5
	valueBytes        = 500
	prefix            = "/load/"
)

var (
	endpoints   = flag.String("endpoints", "", "client URLs, separated by commas")
	certificate = flag.String("certificates", "", "a directory with ca.pem, root.pem and root.key")
	seconds     = flag.Int("seconds", 20, "the length of the run")
)

// gapMeter finds the longest time between two marks within a run.
type gapMeter struct {
	mutex     sync.Mutex
	last, end time.Time
	longest   time.Duration
}

func (meter *gapMeter) mark() time.Duration {
	meter.mutex.Lock()
	defer meter.mutex.Unlock()
	gap := min(time.Since(meter.last), meter.end.Sub(meter.last))
	meter.last = meter.last.Add(gap)
	meter.longest = max(meter.longest, gap)
	return meter.longest
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func connect() *etcd.Client {
	// These are the keepalive times of kube-apiserver.
	config := etcd.Config{DialKeepAliveTime: 30 * time.Second, DialKeepAliveTimeout: 10 * time.Second}
	config.Endpoints = strings.Split(*endpoints, ",")
	config.Logger = zap.NewNop()
	if dir := *certificate; dir != "" {
		files := transport.TLSInfo{TrustedCAFile: dir + "/ca.pem", CertFile: dir + "/root.pem", KeyFile: dir + "/root.key"}
		tls, err := files.ClientConfig()
		check(err)
		config.TLS = tls
	}
	client, err := etcd.New(config)
	check(err)
	// The balancer spreads streams only over endpoints that are connected.
	for members := map[uint64]bool{}; len(members) < len(config.Endpoints); {
		response, err := client.Get(client.Ctx(), prefix)
		check(err)
		members[response.Header.MemberId] = true
	}
	return client
}

func keepLease(client *etcd.Client, lost *atomic.Int64) {
	lease, err := client.Grant(client.Ctx(), leaseSeconds)
	check(err)
	renewals, err := client.KeepAlive(client.Ctx(), lease.ID)
	check(err)
	<-renewals
	go func() {
		for range renewals {
		}
		lost.Add(1)
	}()
}

// follow watches as kube-apiserver does. Every revision is one put, so a missing or repeated event ends the run.
func follow(client *etcd.Client, revision int64, silence *gapMeter) {
	for range time.Tick(100 * time.Millisecond) {
		events := client.Watch(etcd.WithRequireLeader(client.Ctx()), prefix, etcd.WithPrefix(), etcd.WithRev(revision+1))
		for response := range events {
			for _, event := range response.Events {
				if revision++; event.Kv.ModRevision != revision {
					log.Fatalf("a watcher expected revision %d, and got %d", revision, event.Kv.ModRevision)
				}
				silence.mark()
			}
		}
	}
}

// send makes a put or a linearizable get, in turn.
func send(client *etcd.Client, number int, pause *gapMeter) error {
	ctx, cancel := context.WithTimeout(client.Ctx(), requestTimeout)
	defer cancel()
	key := fmt.Sprint(prefix, number/2%500)
	if number%2 == 1 {
		_, err := client.Get(ctx, key)
		return err
	}
	_, err := client.Put(ctx, key, strings.Repeat("v", valueBytes))
	if err == nil {
		pause.mark()
	}
	return err
}

func main() {
	flag.Parse()
	var failed, slow, lostLeases atomic.Int64
	client := connect()
	var holders [sessions]*etcd.Client
	for i := range holders {
		holders[i] = connect()
		keepLease(holders[i], &lostLeases)
	}
	begin := time.Now().Add(time.Second)
	end := begin.Add(time.Duration(*seconds) * time.Second)
	pause := &gapMeter{last: begin, end: end}
	var silences [sessions]*gapMeter
	for i, holder := range holders {
		silences[i] = &gapMeter{last: begin, end: end}
		go follow(holder, 1, silences[i])
	}
	time.Sleep(time.Until(begin))
	fmt.Println("running")

	requests := *seconds * requestsPerSecond
	var running sync.WaitGroup
	running.Add(requests)
	for number := range requests {
		due := begin.Add(time.Duration(number) * time.Second / requestsPerSecond)
		time.Sleep(time.Until(due))
		go func() {
			defer running.Done()
			if send(client, number, pause) != nil {
				failed.Add(1)
			} else if time.Since(due) > slowLatency {
				slow.Add(1)
			}
		}()
	}
	running.Wait()
	var longestSilence time.Duration
	for _, silence := range silences {
		longestSilence = max(longestSilence, silence.mark())
	}
	check(json.NewEncoder(os.Stdout).Encode(map[string]float64{
		"failed %":    100 * float64(failed.Load()) / float64(requests),
		"slow %":      100 * float64(slow.Load()) / float64(requests),
		"pause s":     pause.mark().Seconds(),
		"silence s":   longestSilence.Seconds(),
		"lost leases": float64(lostLeases.Load()),
	}))
}
