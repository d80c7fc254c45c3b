// SPDX-License-Identifier: Apache-2.0

// Finds, by the events of a watch, which writes without a response took effect, and at which revisions.
//
// Porcupine would otherwise try all subsets and orders of these writes, and never finish.
//
// Owns      the changes of each revision, and the choice among writes that would have made the same changes.
// Holds     its result only forbids orders. A mistake here can make a right history fail, but never a wrong one pass.
// Never     decides whether a response is right.
package main

import (
	"cmp"
	"math"
	"slices"
)

type watch struct {
	changes map[int64][]Change
	// leaseOf has the lease of each put, by its value. No two puts have the same value.
	leaseOf map[string]int64
	// lastAttached has, by lease, the last revision that attached a key to it.
	lastAttached map[int64]int64
}

func newWatch(history History) watch {
	w := watch{changes: map[int64][]Change{}, leaseOf: map[string]int64{}, lastAttached: map[int64]int64{}}
	for _, op := range history.Operations {
		for _, step := range slices.Concat(op.Request.Success, op.Request.Failure) {
			if step.Kind == "put" {
				w.leaseOf[step.Value] = step.Lease
			}
		}
	}
	for _, event := range history.Events {
		w.changes[event.Revision] = append(w.changes[event.Revision], event.Change)
		w.lastAttached[w.leaseOf[event.Value]] = event.Revision
	}
	for _, changes := range w.changes {
		sortChanges(changes)
	}
	return w
}

// place returns the revision of each unanswered write by its index. A write that had no effect is missing.
func (w watch) place(answered, unanswered []Operation) map[int]int64 {
	placed := placement{candidates: map[int64][]int{}, revisions: map[int]int64{}}
	// Leases count as alive here. Porcupine checks them later.
	before := newStore()
	for _, op := range answered {
		before.leases[op.Request.Lease] = true
	}
	for revision := int64(2); w.changes[revision] != nil; revision++ {
		deadline := firstSeen(answered, revision)
		isMaker := func(op Operation) bool { return op.Call <= deadline && w.makesNextRevision(before, op) }
		isKnown := slices.ContainsFunc(answered, func(op Operation) bool {
			return op.Response.Revision == revision && isMaker(op)
		})
		if !isKnown {
			var candidates []int
			for i, op := range unanswered {
				if isMaker(op) {
					candidates = append(candidates, i)
				}
			}
			// An earlier call fits wherever a later one does.
			slices.SortFunc(candidates, func(a, b int) int { return cmp.Compare(unanswered[a].Call, unanswered[b].Call) })
			placed.candidates[revision] = candidates
			placed.assign(revision, map[int]bool{})
		}
		before = w.replayNextRevision(before)
	}
	return placed.revisions
}

// firstSeen returns the time of the first response that has this revision or a later one.
func firstSeen(answered []Operation, revision int64) int64 {
	first := int64(math.MaxInt64)
	for _, op := range answered {
		if op.Response.Revision >= revision {
			first = min(first, op.Return)
		}
	}
	return first
}

func (w watch) makesNextRevision(before store, op Operation) bool {
	if op.Request.Kind == "revoke" && before.revision < w.lastAttached[op.Request.Lease] {
		return false
	}
	_, response, changes := before.apply(op.Request)
	isSameResponse := op.Response == nil || op.Response.equal(response)
	return isSameResponse && slices.Equal(changes, w.changes[before.revision+1])
}

func (w watch) replayNextRevision(before store) store {
	next := writer{store: before}
	for _, change := range w.changes[before.revision+1] {
		if change.Version == 0 {
			next.remove(change.Key)
		} else {
			next.put(Step{Key: change.Key, Value: change.Value, Lease: w.leaseOf[change.Value]})
		}
	}
	return next.store
}

// placement matches revisions with writes. Only deletes can compete, because each put has its own value.
type placement struct {
	candidates map[int64][]int
	revisions  map[int]int64
}

// assign gives the revision a write. It takes one from another revision if that one can get a different write.
func (p placement) assign(revision int64, tried map[int]bool) bool {
	for _, write := range p.candidates[revision] {
		if tried[write] {
			continue
		}
		tried[write] = true
		other, isTaken := p.revisions[write]
		if !isTaken || p.assign(other, tried) {
			p.revisions[write] = revision
			return true
		}
	}
	return false
}
