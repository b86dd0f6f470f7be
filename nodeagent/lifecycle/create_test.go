package lifecycle

import (
	"fmt"
	"math"
	"sync"
	"testing"

	"github.com/hashicorp/go-hclog"

	"fermata/nodeagent/basecache"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/journal"
	"fermata/nodeagent/lazydisk"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// keeperOf returns a Keeper with a journal and 1 GiB of memory for guests.
func keeperOf(t testing.TB) *Keeper {
	t.Helper()
	dir := t.TempDir()
	j, err := journal.Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := j.Close(); err != nil {
			t.Error(err)
		}
	})
	host := guest.NewHost(guest.Config{
		Node: "n1", StateDir: dir, MemoryDir: dir, MemoryBytes: 1 << 30, Journal: j, Log: hclog.NewNullLogger(), Tell: func() {},
	})
	return New(Config{
		Host: host, Bases: basecache.New(t.TempDir(), host.GuestsDir(), host.Log),
		Lazy: lazydisk.New(lazydisk.Config{Host: host, Storage: storage.New(storage.Config{})}),
	})
}

func TestCheckCreate_RefusesBeforeAnythingIsMade(t *testing.T) {
	good := func() *api.GuestSpec { return &api.GuestSpec{Name: "g1", MemoryBytes: 1 << 20} }
	many := good()
	for i := range maxDevices + 1 {
		many.Nics = append(many.Nics, &api.NICSpec{Name: fmt.Sprint("n", i), Network: "lan", Mac: "02:00:00:00:00:01"})
	}
	for name, req := range map[string]*api.CreateGuestsRequest{
		"no guests":        {Epoch: 1},
		"no epoch":         {Guests: []*api.GuestSpec{good()}},
		"guest twice":      {Epoch: 1, Guests: []*api.GuestSpec{good(), good()}},
		"nil guest":        {Epoch: 1, Guests: []*api.GuestSpec{nil}},
		"too many cards":   {Epoch: 1, Guests: []*api.GuestSpec{many}},
		"path as a name":   {Epoch: 1, Guests: []*api.GuestSpec{{Name: "../g1"}}},
		"option as a name": {Epoch: 1, Guests: []*api.GuestSpec{{Name: "-g1"}}},
		"images of others": {Epoch: 1, Guests: []*api.GuestSpec{good()}, Images: []*api.GuestImage{{Guest: "g2"}}},
		"disk twice": {Epoch: 1, Guests: []*api.GuestSpec{{Name: "g1", Disks: []*api.DiskSpec{
			{Name: "d", Path: "/a", Format: "raw"}, {Name: "d", Path: "/b", Format: "raw"}}}}},
		"disk that is no path": {Epoch: 1, Guests: []*api.GuestSpec{{Name: "g1", Disks: []*api.DiskSpec{{Name: "d", Path: "json:{}", Format: "raw"}}}}},
	} {
		if err := checkCreate(req); fault.ClassOf(err) != fault.Invalid {
			t.Errorf("%s: %v, want class invalid", name, err)
		}
	}
	if err := checkCreate(&api.CreateGuestsRequest{Epoch: 1, Guests: []*api.GuestSpec{good()}}); err != nil {
		t.Error(err)
	}
}

func TestReserve_CountsGuestsThatAreBeingMade(t *testing.T) {
	k := keeperOf(t)
	request := func(cluster string, guests ...*api.GuestSpec) (*guest.Cluster, *api.CreateGuestsRequest) {
		fence := &api.Fence{Store: 1, Token: 1}
		c, err := k.Host.Fence(t.Context(), cluster, fence)
		if err != nil {
			t.Fatal(err)
		}
		return c, &api.CreateGuestsRequest{Fence: fence, Cluster: cluster, Epoch: 1, Guests: guests}
	}
	const half = 600 << 20 // of 1 GiB: one fits
	var wg sync.WaitGroup
	errs := make([]error, 8)
	for i := range errs {
		c, req := request(fmt.Sprint("c", i), &api.GuestSpec{Name: "g", MemoryBytes: half})
		wg.Go(func() { _, errs[i] = k.reserve(c, req, []int{0}) })
	}
	wg.Wait()
	fits := 0
	for _, err := range errs {
		switch {
		case err == nil:
			fits++
		case fault.ClassOf(err) != fault.NoSpace:
			t.Errorf("refused with %v, want class no-space", err)
		}
	}
	if fits != 1 {
		t.Errorf("%d guests of %d bytes were accepted into %d bytes, want 1", fits, half, k.Host.MemoryBytes)
	}
	// The sum of these sizes overflows to a small number.
	c, req := request("c", &api.GuestSpec{Name: "a", MemoryBytes: math.MaxUint64}, &api.GuestSpec{Name: "b", MemoryBytes: 1 << 20})
	if _, err := k.reserve(c, req, []int{0, 1}); fault.ClassOf(err) != fault.NoSpace {
		t.Errorf("a guest of 2^64-1 bytes: %v, want class no-space", err)
	}
}
