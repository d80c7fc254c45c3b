// SPDX-License-Identifier: Apache-2.0

// Lets the real bbolt check each file that the arguments name, and then delete from it.
//
// Owns      the orders of deletion. Each works on a copy, and commits after every step.
// Holds     a file passes only if bbolt finds no fault in it, and has exactly the keys that are left.
// Never     changes the given files.
package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"

	bolt "go.etcd.io/bbolt"
)

var bucket = []byte("key")

// An order deletes single keys first, because a fault shows only until bbolt has rewritten the branch.
const singleSteps = 3

var orders = map[string]func(keys [][]byte) [][]byte{
	"forwards": slices.Clone[[][]byte],
	"backwards": func(keys [][]byte) [][]byte {
		keys = slices.Clone(keys)
		slices.Reverse(keys)
		return keys
	},
	"every other key from the end": func(keys [][]byte) (order [][]byte) {
		for _, last := range []int{len(keys) - 2, len(keys) - 1} {
			for n := last; n >= 0; n -= 2 {
				order = append(order, keys[n])
			}
		}
		return order
	},
}

func main() {
	for _, path := range os.Args[1:] {
		for name, order := range orders {
			if err := empty(path, order); err != nil {
				fmt.Fprintf(os.Stderr, "%s, %s: %v\n", path, name, err)
				os.Exit(1)
			}
		}
	}
	fmt.Println(len(os.Args)-1, "files passed")
}

// empty deletes all keys from a copy of the file: a few singly, then half of the rest, then the others.
func empty(path string, order func([][]byte) [][]byte) (err error) {
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("bbolt panicked: %v", cause)
		}
	}()
	content, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	copied := path + ".copy"
	if err := os.WriteFile(copied, content, 0o600); err != nil {
		return err
	}
	db, err := bolt.Open(copied, 0o600, &bolt.Options{NoSync: true, NoGrowSync: true})
	if err != nil {
		return err
	}
	keys, err := check(db)
	left := order(keys)
	for step := 0; err == nil && len(left) > 0; step++ {
		count := len(left)
		if step < singleSteps {
			count = 1
		} else if step == singleSteps {
			count = (count + 1) / 2
		}
		err = remove(db, left[:count], left[count:])
		left = left[count:]
	}
	return errors.Join(err, db.Close(), os.Remove(copied))
}

// remove deletes keys in one transaction, and checks that the others are left.
func remove(db *bolt.DB, keys, others [][]byte) error {
	err := db.Update(func(tx *bolt.Tx) (err error) {
		for _, key := range keys {
			err = errors.Join(err, tx.Bucket(bucket).Delete(key))
		}
		return err
	})
	if err != nil {
		return err
	}
	found, err := check(db)
	if err == nil && !slices.EqualFunc(found, slices.SortedFunc(slices.Values(others), bytes.Compare), bytes.Equal) {
		return fmt.Errorf("the %d keys that are left are not the %d expected ones", len(found), len(others))
	}
	return err
}

// check runs bbolt's own check, and returns the keys.
func check(db *bolt.DB) (keys [][]byte, err error) {
	err = db.View(func(tx *bolt.Tx) (err error) {
		for fault := range tx.Check() {
			err = errors.Join(err, fault)
		}
		return errors.Join(err, tx.Bucket(bucket).ForEach(func(key, _ []byte) error {
			keys = append(keys, bytes.Clone(key))
			return nil
		}))
	})
	return keys, err
}
