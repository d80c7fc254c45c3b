// SPDX-License-Identifier: Apache-2.0

// etcd's keys, revisions and leases as one sequential store.
//
// Owns      the response and the changes that each request must have in each state.
// Holds     a step never changes the state that it was given.
// Never     knows of time, members or lost responses.
package main

import (
	"cmp"
	"maps"
	"slices"
)

// Pair is a live key.
type Pair struct {
	Key, Value                        string
	Created, Modified, Version, Lease int64
}

// Compare tests the Target of a key: "VALUE" against Value, any other against Number.
type Compare struct {
	Key, Target, Result, Value string
	Number                     int64
}

// Step is a "put", a "range" or a "delete". An empty End means one key.
type Step struct {
	Kind, Key, End, Value string
	Lease                 int64
}

// Request is a "txn", a "grant" or a "revoke". A lone put, range or delete is a transaction of one step.
type Request struct {
	Kind             string
	Compares         []Compare
	Success, Failure []Step
	Lease, TTL       int64
}

// Response has, for each step, the pairs that a range found, or that a put or a delete replaced.
type Response struct {
	LeaseNotFound bool
	Revision      int64
	Succeeded     bool
	Pairs         [][]Pair
}

// Change is an event of a watch. A delete has the version 0.
type Change struct {
	Key, Value string
	Version    int64
}

type store struct {
	revision int64
	pairs    map[string]Pair
	leases   map[int64]bool
}

func newStore() store {
	return store{revision: 1, pairs: map[string]Pair{}, leases: map[int64]bool{}}
}

func (s store) equal(other store) bool {
	return s.revision == other.revision && maps.Equal(s.pairs, other.pairs) && maps.Equal(s.leases, other.leases)
}

func (r Response) equal(other Response) bool {
	return r.LeaseNotFound == other.LeaseNotFound && r.Revision == other.Revision &&
		r.Succeeded == other.Succeeded && slices.EqualFunc(r.Pairs, other.Pairs, slices.Equal)
}

// apply returns the next state, the response, and the changes in the order of their keys.
func (s store) apply(request Request) (store, Response, []Change) {
	next := writer{store: s}
	var response Response
	switch request.Kind {
	case "grant":
		next.leases = maps.Clone(s.leases)
		next.leases[request.Lease] = true
	case "revoke":
		if !s.leases[request.Lease] {
			return s, Response{LeaseNotFound: true}, nil
		}
		next.revoke(request.Lease)
	case "txn":
		response.Succeeded = s.holdsAll(request.Compares)
		steps := request.Failure
		if response.Succeeded {
			steps = request.Success
		}
		for _, step := range steps {
			if step.Lease != 0 && !s.leases[step.Lease] {
				return s, Response{LeaseNotFound: true}, nil
			}
			response.Pairs = append(response.Pairs, next.run(step))
		}
	default:
		panic("unknown request " + request.Kind)
	}
	response.Revision = next.revision
	sortChanges(next.changes)
	return next.store, response, next.changes
}

func (s store) holdsAll(compares []Compare) bool {
	for _, compare := range compares {
		if !s.holds(compare) {
			return false
		}
	}
	return true
}

func (s store) holds(compare Compare) bool {
	// A missing key has zeros, but no value.
	pair, exists := s.pairs[compare.Key]
	var order int
	switch compare.Target {
	case "VALUE":
		if !exists {
			return false
		}
		order = cmp.Compare(pair.Value, compare.Value)
	case "VERSION":
		order = cmp.Compare(pair.Version, compare.Number)
	case "CREATE":
		order = cmp.Compare(pair.Created, compare.Number)
	case "MOD":
		order = cmp.Compare(pair.Modified, compare.Number)
	case "LEASE":
		order = cmp.Compare(pair.Lease, compare.Number)
	default:
		panic("unknown target " + compare.Target)
	}
	switch compare.Result {
	case "EQUAL":
		return order == 0
	case "NOT_EQUAL":
		return order != 0
	case "LESS":
		return order < 0
	case "GREATER":
		return order > 0
	}
	panic("unknown result " + compare.Result)
}

func (s store) find(key, end string) []Pair {
	var found []Pair
	for _, pair := range s.pairs {
		if pair.Key == key || key < pair.Key && pair.Key < end {
			found = append(found, pair)
		}
	}
	slices.SortFunc(found, func(a, b Pair) int { return cmp.Compare(a.Key, b.Key) })
	return found
}

// writer is a store during one request.
type writer struct {
	store
	changes []Change
}

func (w *writer) run(step Step) []Pair {
	found := w.find(step.Key, step.End)
	switch step.Kind {
	case "range":
	case "put":
		w.put(step)
	case "delete":
		for _, pair := range found {
			w.remove(pair.Key)
		}
	default:
		panic("unknown step " + step.Kind)
	}
	return found
}

func (w *writer) put(step Step) {
	w.begin()
	pair, exists := w.pairs[step.Key]
	if !exists {
		pair = Pair{Key: step.Key, Created: w.revision}
	}
	pair.Value = step.Value
	pair.Lease = step.Lease
	pair.Modified = w.revision
	pair.Version++
	w.pairs[step.Key] = pair
	w.changes = append(w.changes, Change{Key: pair.Key, Value: pair.Value, Version: pair.Version})
}

func (w *writer) remove(key string) {
	w.begin()
	delete(w.pairs, key)
	w.changes = append(w.changes, Change{Key: key})
}

func (w *writer) revoke(lease int64) {
	w.leases = maps.Clone(w.leases)
	delete(w.leases, lease)
	for _, pair := range slices.Collect(maps.Values(w.pairs)) {
		if pair.Lease == lease {
			w.remove(pair.Key)
		}
	}
}

// begin takes a new revision before the first change of a request.
func (w *writer) begin() {
	if len(w.changes) == 0 {
		w.revision++
		w.pairs = maps.Clone(w.pairs)
	}
}

func sortChanges(changes []Change) {
	slices.SortFunc(changes, func(a, b Change) int { return cmp.Compare(a.Key, b.Key) })
}
