// SPDX-License-Identifier: Apache-2.0

// bbolt's worker. It mirrors `../src/replay.rs`, which has the protocol.
//
// Owns      bbolt's settings, the clock, and the validation of what is read.
// Holds     a wrong or missing value ends the process with an error.
// Never     chooses an operation, or turns a sync off.

package main

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	bolt "go.etcd.io/bbolt"
)

const settings = "bbolt 1.5.0, NoFreelistSync except when large, free list as a map, 10 GiB initial mmap, " +
	"no statistics, Batch for concurrent writers (at most 1 ms of delay)"

const (
	stepBytes     = 16
	idBytes       = 8
	lengthAt      = 12
	headerBytes   = 16
	mapBytes      = 10 << 30
	batchDelayMax = time.Millisecond
)

const (
	opGet = iota
	opScan
	opIterate
	opFirst
	opDiscardHistory
	opInsert
	opUpdate
	opReadModifyWrite
	opDelete
)

var bucketName = []byte("key")

type step []byte

func (s step) id() uint64       { return binary.LittleEndian.Uint64(s) }
func (s step) argument() uint32 { return binary.LittleEndian.Uint32(s[8:]) }
func (s step) operation() byte  { return s[12] }
func (s step) isTimed() bool    { return s[13] != 0 }
func (s step) isStaged() bool   { return s[14] != 0 }

// A pair whose value is nil is a deletion.
type pair struct{ key, value []byte }

type replay struct {
	db         *bolt.DB
	bodies     []byte
	stride     int
	limitMs    int64
	lastCPUNs  int64
	isThorough bool
	isOver     atomic.Bool
}

func main() {
	if len(os.Args) == 2 && os.Args[1] == "settings" {
		fmt.Println(settings)
		return
	}
	require(len(os.Args) == 3, "started by the comparison, with: worker NAME")
	serve(os.Args[2])
}

func cpuNs() int64 {
	var usage syscall.Rusage
	check(syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return usage.Utime.Nano() + usage.Stime.Nano()
}

func serve(dir string) {
	var r replay
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		request, arguments, _ := strings.Cut(lines.Text(), " ")
		switch request {
		case "open":
			var cacheBytes int
			var isLarge bool
			must(fmt.Sscan(arguments, &r.stride, &cacheBytes, &isLarge))
			r.open(dir, isLarge)
		case "run":
			var threads int
			must(fmt.Sscan(arguments, &threads, &r.limitMs, &r.isThorough))
			r.run(threads)
		case "close":
			before := cpuNs()
			check(r.db.Close())
			r.lastCPUNs = cpuNs() - before
		case "cpu":
			fmt.Println(r.lastCPUNs)
		default:
			require(request == "compact", "unexpected request")
		}
		fmt.Println("ok")
	}
}

func (r *replay) open(dir string, isLarge bool) {
	r.bodies = must(os.ReadFile("bodies"))
	r.db = must(bolt.Open(filepath.Join(dir, "db"), 0o600, &bolt.Options{
		// Without a stored free list, an open reads the whole file.
		NoFreelistSync:  !isLarge,
		FreelistType:    bolt.FreelistMapType,
		InitialMmapSize: mapBytes,
		NoStatistics:    true,
	}))
	r.db.MaxBatchDelay = batchDelayMax
	check(r.db.Update(func(tx *bolt.Tx) error {
		_, err := tx.CreateBucketIfNotExists(bucketName)
		return err
	}))
}

func (r *replay) run(threads int) {
	trace := must(os.ReadFile("trace"))
	lists := slices.Collect(slices.Chunk(trace, len(trace)/threads))
	// A batch starts as soon as all writers have joined it.
	r.db.MaxBatchSize = 0
	for _, steps := range lists {
		for s := range slices.Chunk(step(steps), stepBytes) {
			if s.operation() >= opInsert {
				r.db.MaxBatchSize++
				break
			}
		}
	}
	r.isOver.Store(false)
	results := make([][]int64, threads)
	var group sync.WaitGroup
	before := cpuNs()
	begin := time.Now()
	for thread, steps := range lists {
		group.Go(func() { results[thread] = r.runThread(steps, begin) })
	}
	group.Wait()
	r.lastCPUNs = cpuNs() - before
	for _, numbers := range results {
		fmt.Println(strings.Trim(fmt.Sprint(numbers), "[]"))
	}
}

func (r *replay) runThread(steps []byte, begin time.Time) []int64 {
	var batch []pair
	var latencies []int64
	var done, rows int64
	var start time.Duration
	var key []byte
	var reading *bolt.Tx
	var bucket *bolt.Bucket
	for s := range slices.Chunk(step(steps), stepBytes) {
		if s.isTimed() {
			start = time.Since(begin)
		}
		key = binary.BigEndian.AppendUint64(key[:0], s.id())
		key = binary.BigEndian.AppendUint64(key, s.id()*0x9e3779b97f4a7c15)
		switch s.operation() {
		case opGet, opReadModifyWrite:
			if reading == nil {
				reading = must(r.db.Begin(false))
				bucket = reading.Bucket(bucketName)
			}
			r.validate(key, bucket.Get(key))
			if !s.isStaged() {
				check(reading.Rollback())
				reading = nil
			}
		case opScan, opIterate, opFirst:
			rows += r.scan(key, s)
		case opDelete:
			batch = append(batch, pair{bytes.Clone(key), nil})
		}
		if s.operation() >= opInsert && s.operation() < opDelete {
			batch = append(batch, pair{bytes.Clone(key), r.value(key, s.argument())})
		}
		if !s.isStaged() && len(batch) > 0 {
			r.commit(batch)
			batch = batch[:0]
		}
		done++
		if s.isTimed() {
			now := time.Since(begin)
			latencies = append(latencies, (now - start).Nanoseconds())
			if now.Milliseconds() >= r.limitMs || r.isOver.Load() {
				break
			}
		}
	}
	r.isOver.Store(true)
	return append([]int64{done, rows, time.Since(begin).Nanoseconds()}, latencies...)
}

func (r *replay) commit(batch []pair) {
	update := r.db.Update
	if r.db.MaxBatchSize > 1 {
		update = r.db.Batch
	}
	check(update(func(tx *bolt.Tx) error {
		bucket := tx.Bucket(bucketName)
		for _, pair := range batch {
			if pair.value == nil {
				check(bucket.Delete(pair.key))
			} else {
				check(bucket.Put(pair.key, pair.value))
			}
		}
		return nil
	}))
}

func (r *replay) scan(first []byte, s step) (rows int64) {
	from := first
	if s.operation() == opFirst {
		from = nil
	}
	tx := must(r.db.Begin(false))
	cursor := tx.Bucket(bucketName).Cursor()
	var previous []byte
	for key, value := cursor.Seek(from); key != nil && rows < int64(s.argument()); key, value = cursor.Next() {
		r.validate(key, value)
		require(rows > 0 || s.id() == 0 || bytes.Equal(key, first), "a scan begins with a wrong key")
		require(!r.isThorough || bytes.Compare(previous, key) < 0, "a scan is out of order")
		previous = key
		rows++
	}
	check(tx.Rollback())
	require(rows > 0, "a scan is empty")
	return rows
}

func (r *replay) value(key []byte, body uint32) []byte {
	if r.stride == 0 {
		return []byte{}
	}
	value := bytes.Clone(r.body(body))
	copy(value, key[:idBytes])
	binary.LittleEndian.PutUint32(value[idBytes:], body)
	return value
}

func (r *replay) validate(key, value []byte) {
	if r.stride == 0 {
		require(value != nil && len(value) == 0, "a wrong or missing value")
		return
	}
	require(len(value) == statedLength(value) && bytes.HasPrefix(value, key[:idBytes]), "a wrong value")
	if r.isThorough {
		body := r.body(binary.LittleEndian.Uint32(value[idBytes:]))
		require(bytes.HasSuffix(value, body[lengthAt:]), "a wrong value")
	}
}

func (r *replay) body(number uint32) []byte {
	padded := r.bodies[int(number)*r.stride:]
	return padded[:statedLength(padded)]
}

func statedLength(value []byte) int {
	require(len(value) >= headerBytes, "a short or missing value")
	return int(binary.LittleEndian.Uint32(value[lengthAt:]))
}

func require(condition bool, message string) {
	if !condition {
		log.Fatal(message)
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
