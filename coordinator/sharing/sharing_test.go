package sharing_test

import (
	"strings"
	"testing"

	"fermata/coordinator/sharing"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

func TestCheck(t *testing.T) {
	var c sharing.Check
	for _, step := range []struct{ guest, writes, reads, culprit string }{
		{"a", "of a", "base", ""},
		{"a", "of a", "base", ""}, // a repeated call
		{"b", "of b", "base", ""},
		{"c", "of a", "base", "a"},
		{"d", "of d", "of b", "b"},
		{"e", "base", "other", "e"},
	} {
		err := c.AddImage(&api.NodeImage{Node: "n1", Guests: []*api.GuestImage{{Guest: step.guest, Storage: []*api.StorageUse{
			{Disk: "root", Storage: step.writes, Writes: true}, {Disk: "root", Storage: step.reads},
		}}}})
		if (err == nil) != (step.culprit == "") || err != nil && (fault.ClassOf(err) != fault.Invalid || !strings.HasPrefix(err.Error(), "guest "+step.culprit)) {
			t.Errorf("%+v: %v", step, err)
		}
	}
}
