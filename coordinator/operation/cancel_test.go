package operation

import (
	"context"
	"testing"

	"fermata/protocol/fault"
)

func TestCutShort_BlamesNobodyForACancellation(t *testing.T) {
	cancelled, cancel := context.WithCancelCause(t.Context())
	cancel(fault.New(fault.Aborted, "at the operator's request"))
	for class, want := range map[fault.Class]fault.Class{fault.Unavailable: fault.Aborted, fault.Unknown: fault.Unknown} {
		err := fault.Wrap(class, context.Canceled, "etcd")
		if got := fault.ClassOf(cutShort(cancelled, err)); got != want {
			t.Errorf("%s after a cancellation is %s, want %s", class, got, want)
		}
		if got := fault.ClassOf(cutShort(t.Context(), err)); got != class {
			t.Errorf("%s without one is %s", class, got)
		}
	}
}
