// SPDX-License-Identifier: Apache-2.0

// Turns a recorded history into the operations and the model that Porcupine checks.
//
// A write without a response never returns: it may take effect at any time after its call, or never. The expiry of a
// lease is such a write too, a revoke that is called one TTL after the grant was.
//
// Owns      the operations without a response, and the rule for each step.
// Holds     an order that Porcupine finds has each response of the model, and each change that the watch saw.
// Never     leaves out an operation that has a response.
package main

import (
	"math"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

// Operation has times in nanoseconds of the recorder's monotonic clock. Without a Response, Return means nothing.
type Operation struct {
	Client       int
	Call, Return int64
	Request      Request
	Response     *Response
}

type Event struct {
	Revision int64
	Change
}

type History struct {
	Operations []Operation
	// Events are all changes from revision 2 on, at least up to the last response.
	Events []Event
}

// lost is the output of a write without a response. It must make this revision, or none if that is 0.
type lost struct{ revision int64 }

// end is the input of an operation that follows all responses. What takes effect after it, nobody has seen.
type end struct{}

type state struct {
	store
	hasEnded bool
}

// prepare returns the model, and what Porcupine must put into an order.
func (h History) prepare() (porcupine.Model, []porcupine.Operation) {
	var answered, unanswered []Operation
	for _, op := range h.Operations {
		if op.Response != nil {
			answered = append(answered, op)
		} else if op.Request.Kind == "txn" {
			// No client uses a lease whose grant had no response, and leaseEnds stands for the revokes.
			unanswered = append(unanswered, op)
		}
	}
	unanswered = append(unanswered, h.leaseEnds()...)
	watch := newWatch(h)
	revisions := watch.place(answered, unanswered)
	missed := missedLeases(answered)

	var all []porcupine.Operation
	last := porcupine.Operation{Input: end{}}
	for _, op := range answered {
		all = append(all, porcupine.Operation{
			ClientId: op.Client, Call: op.Call, Return: op.Return, Input: op.Request, Output: *op.Response,
		})
		last.Call = max(last.Call, op.Return+1)
	}
	last.Return = last.Call
	for i, op := range unanswered {
		// A lease without keys ends without an event. That matters only if a request then misses it.
		mayEndUnseen := op.Request.Kind == "revoke" && missed[op.Request.Lease]
		if revisions[i] != 0 || mayEndUnseen {
			all = append(all, porcupine.Operation{
				ClientId: op.Client, Call: op.Call, Return: math.MaxInt64, Input: op.Request, Output: lost{revisions[i]},
			})
		}
	}
	return newModel(watch), append(all, last)
}

// leaseEnds returns one revoke without a response for each lease that no client is known to have revoked. It is called
// at the earliest time at which the lease may end: by its expiry, or by a revoke whose response was lost.
func (h History) leaseEnds() []Operation {
	var ends []Operation
	for _, grant := range h.Operations {
		if grant.Request.Kind != "grant" || grant.Response == nil {
			continue
		}
		earliest := grant.Call + grant.Request.TTL*int64(time.Second)
		isRevoked := false
		for _, op := range h.Operations {
			if op.Request.Kind != "revoke" || op.Request.Lease != grant.Request.Lease {
				continue
			}
			if op.Response == nil {
				earliest = min(earliest, op.Call)
			} else if !op.Response.LeaseNotFound {
				isRevoked = true
			}
		}
		if !isRevoked {
			revoke := Request{Kind: "revoke", Lease: grant.Request.Lease}
			ends = append(ends, Operation{Client: grant.Client, Call: earliest, Request: revoke})
		}
	}
	return ends
}

// missedLeases returns the leases that a request may have failed to find.
func missedLeases(answered []Operation) map[int64]bool {
	missed := map[int64]bool{}
	for _, op := range answered {
		if !op.Response.LeaseNotFound {
			continue
		}
		missed[op.Request.Lease] = true
		for _, step := range slices.Concat(op.Request.Success, op.Request.Failure) {
			missed[step.Lease] = true
		}
	}
	return missed
}

func newModel(watch watch) porcupine.Model {
	return porcupine.Model{
		Init: func() any { return state{store: newStore()} },
		Step: func(before, input, output any) (bool, any) { return step(watch, before.(state), input, output) },
		Equal: func(a, b any) bool {
			return a.(state).hasEnded == b.(state).hasEnded && a.(state).equal(b.(state).store)
		},
	}
}

func step(watch watch, before state, input, output any) (bool, state) {
	request, isRequest := input.(Request)
	if !isRequest || before.hasEnded {
		// All that follows the end has no response.
		return true, state{hasEnded: true}
	}
	next, expected, changes := before.apply(request)
	after := state{store: next}
	if len(changes) > 0 && !slices.Equal(changes, watch.changes[next.revision]) {
		return false, after
	}
	if response, isAnswered := output.(Response); isAnswered {
		return response.equal(expected), after
	}
	if revision := output.(lost).revision; revision != 0 {
		return len(changes) > 0 && next.revision == revision, after
	}
	isUnused := before.revision >= watch.lastAttached[request.Lease]
	return len(changes) == 0 && isUnused && !expected.LeaseNotFound, after
}
