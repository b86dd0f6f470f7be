package wire

import (
	"errors"
	"testing"

	"fermata/nodeagent/dataplane"
	"fermata/nodeagent/fabric"
	"fermata/protocol/fault"
)

type secondPlane struct{ dataplane.Plane }

func (secondPlane) Incarnation() string { return "second" }

func TestBlame_OnlyForWhatADeathExplains(t *testing.T) {
	w := &Wire{Plane: secondPlane{}}
	for _, test := range []struct {
		began string
		err   error
		want  fault.Class
	}{
		{"first", nil, fault.None},
		{"first", fault.Wrap(fault.Stale, fabric.ErrStale, ""), fault.Aborted},
		{"first", fabric.ErrNotGated, fault.Aborted},
		{"first", Fault(fabric.ErrUnknownCluster), fault.Aborted},
		{"first", fault.New(fault.NotFound, "no such image"), fault.NotFound},
		{"second", fabric.ErrClosed, fault.Aborted},
		{"second", fabric.ErrNotGated, fault.Internal},
		{"second", Fault(fabric.ErrUnknownCluster), fault.NotFound},
	} {
		if got := w.Blame(test.began, test.err); fault.ClassOf(got) != test.want || !errors.Is(got, test.err) {
			t.Errorf("%v on the %s plane becomes %v (%s), want %s", test.err, test.began, got, fault.ClassOf(got), test.want)
		}
	}
}
