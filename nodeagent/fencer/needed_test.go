package fencer_test

import (
	"os"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"fermata/internal/descriptortest"
	"fermata/nodeagent/fencer"
	"fermata/vmm/process"
)

func TestNeeded_ForAGuestThatCannotBeSeen(t *testing.T) {
	self, err := process.Identify(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	f, lease := fencer.New(hclog.NewNullLogger()), fencer.Lease{Begun: fencer.Now(), TTL: time.Hour}
	if err := f.Set([]fencer.Order{{Alias: t.Name(), Lease: lease, Guests: []fencer.Guest{{ID: self}}}}); err != nil {
		t.Fatal(err)
	}
	descriptortest.Exhausted(t, func() {
		if !f.Needed() {
			t.Error("a fencer without descriptors gives up a guest that lives")
		}
	})
}
