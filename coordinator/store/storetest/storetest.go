// Package storetest tests the contract of store.Store. Every implementation runs these
// tests.
package storetest

import (
	"testing"
	"time"

	"fermata/coordinator/store"
	"fermata/protocol/fault"
)

// Environment is an implementation under test.
type Environment struct {
	Store store.Store
	// Elect creates a new leader, deposes the previous one, and returns the new fence.
	Elect func() store.Fence
	// Expire ends the lease of a node at once.
	Expire func(node string)
}

// Run tests the contract. open returns an empty store without a leader, which lasts as long
// as its test.
func Run(t *testing.T, open func(t *testing.T) Environment) {
	for _, c := range []struct {
		name string
		test func(*testing.T, Environment)
	}{
		{"ClusterLife", clusterLife},
		{"ClusterChange", clusterChange},
		{"Limits", limits},
		{"Epochs", epochs},
		{"EpochsConcurrently", epochsConcurrently},
		{"OneOperationAtATime", oneOperation},
		{"OperationChangesCluster", operationChangesCluster},
		{"SetAside", setAside},
		{"BeginConcurrently", beginConcurrently},
		{"Nodes", nodes},
		{"Heartbeats", heartbeats},
		{"Cordons", cordons},
		{"Revocations", revocations},
		{"History", history},
		{"HistoryIsBounded", historyIsBounded},
		{"Fencing", fencing},
		{"Renewal", renewal},
		{"CancelledContext", cancelled},
	} {
		t.Run(c.name, func(t *testing.T) { c.test(t, open(t)) })
	}
}

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// wantError checks the identity and the class of an error.
func wantError(t *testing.T, err, want error, class fault.Class) {
	t.Helper()
	if !is(err, want) {
		t.Errorf("got error %v, want %v", err, want)
	}
	if got := fault.ClassOf(err); got != class {
		t.Errorf("%v: class %v, want %v", err, got, class)
	}
}

// someTime has nanoseconds but no monotonic clock reading.
var someTime = time.Unix(1700000000, 123456789)
