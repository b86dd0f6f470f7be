package pages

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/round"
)

var errWhy = errors.New("why")

func TestPlanWay(t *testing.T) {
	for _, c := range []struct {
		mode     round.Mode
		copyable bool
		obstacle error
		want     Way
		refused  bool
	}{
		{round.ModeAuto, true, nil, Live, false},
		{round.ModeAuto, true, errWhy, Copied, false},
		{round.ModeAuto, false, errWhy, Live, true},
		{round.ModeLive, true, nil, Live, false},
		{round.ModeLive, true, errWhy, Live, true},
		{round.ModeStop, true, nil, Copied, false},
		{round.ModeStop, false, nil, Live, false},
	} {
		if got, err := PlanWay(c.mode, c.copyable, c.obstacle); got != c.want || (err != nil) != c.refused {
			t.Errorf("%+v: %v, %v", c, got, err)
		}
	}
}

func TestPlanPut(t *testing.T) {
	memory, disk := memoryKey("m"), key{Live, Object{storage.KindDiskData, "d"}}
	for _, c := range []struct {
		options  round.Options
		lean     bool
		key      key
		unusable Reason
		want     putPlan
	}{
		{key: memory, want: putPlan{build: true, ahead: true}},
		{key: memory, lean: true, want: putPlan{build: true, patch: true, ahead: true}},
		{key: memory, unusable: First, want: putPlan{ahead: true, whole: First}},
		{key: memory, options: round.Options{Full: true, Audit: true}, want: putPlan{whole: askedFull}},
		{key: memory, options: round.Options{Audit: true}, want: putPlan{build: true, audit: true, whole: askedAudit}},
		{key: disk, want: putPlan{build: true, patch: true}},
		{key: disk, unusable: incomplete, want: putPlan{whole: incomplete}},
		{key: key{Copied, memory.Object}, lean: true, want: putPlan{build: true, fingerprint: true, whole: copied}},
		{key: key{Fixed, Object{storage.KindBootFile, "k"}}, want: putPlan{build: true}},
	} {
		if got := planPut(c.options, c.lean, c.key, c.unusable); got != c.want {
			t.Errorf("%+v: %+v", c, got)
		}
	}
}

func TestPlanLoad(t *testing.T) {
	const auto, lazy = api.MemoryLoading_MEMORY_LOADING_AUTO, api.MemoryLoading_MEMORY_LOADING_LAZY
	for facts, want := range map[LoadFacts]string{
		{DataBytes: LazyFrom, Shareable: true}:                           "[{eager }]",
		{Asked: auto, DataBytes: LazyFrom - 1}:                           "[{eager }]",
		{Asked: auto, DataBytes: LazyFrom}:                               "[{lazy } {eager }]",
		{Asked: auto, DataBytes: LazyFrom, Kept: true}:                   "[{in-place } {lazy } {eager }]",
		{Asked: auto, DataBytes: LazyFrom, NotKept: errWhy}:              "[{lazy why} {eager }]",
		{Asked: auto, DataBytes: LazyFrom, NotLazy: errWhy}:              "[{eager why}]",
		{Asked: auto, DataBytes: LazyFrom, NotHuge: errors.New("small")}: "[{eager small}]",
		{Asked: auto, Shareable: true}:                                   "[{shared } {lazy } {eager }]",
		{Asked: lazy, Shareable: true}:                                   "[{shared } {lazy }]",
		{Asked: lazy, NotHuge: errors.New("small"), Kept: true}:          "[{in-place } {lazy }]",
		{Asked: lazy, NotLazy: errWhy}:                                   "[]",
	} {
		if got, err := PlanLoad(facts); fmt.Sprint(got) != want || (err != nil) != (got == nil) {
			t.Errorf("%+v: %v, %v; want %s", facts, got, err, want)
		}
	}
}

func TestPlanDepth(t *testing.T) {
	lazy := &api.CreateGuestsRequest{Memory: api.MemoryLoading_MEMORY_LOADING_LAZY}
	for name, c := range map[string]struct {
		req  *api.CheckGuestsRequest
		want [3]Depth
	}{
		"recovery": {&api.CheckGuestsRequest{}, [...]Depth{ChangesOnly, DiskTrees, Trees}},
		"dry run":  {&api.CheckGuestsRequest{ReadData: true}, [...]Depth{AllPages, AllPages, AllPages}},
		"rollback": {&api.CheckGuestsRequest{ReadData: true, ReadOnce: true}, [...]Depth{AllOnce, AllPages, AllPages}},
		"lazy rollback": {
			&api.CheckGuestsRequest{ReadData: true, ReadOnce: true, Create: lazy}, [...]Depth{ChangesOnly, AllPages, AllPages},
		},
	} {
		for i, way := range []string{api.WayInPlace, api.WayLazy, api.WayEager} {
			if got := PlanDepth(c.req, way); got != c.want[i] {
				t.Errorf("%s, %s: depth %d, want %d", name, way, got, c.want[i])
			}
		}
	}
}

func TestKeepable(t *testing.T) {
	image := func(kind string) *api.GuestImage {
		devices := &api.ImageObject{Kind: storage.KindDevices, Name: storage.KindDevices}
		return &api.GuestImage{Objects: []*api.ImageObject{devices, {Kind: kind}}}
	}
	spec, live := &api.GuestSpec{Vcpus: 1}, image(storage.KindDiskData)
	for want, c := range map[string]struct {
		guest Running
		to    *api.GuestImage
	}{
		"<nil>":         {Running{Spec: spec, Image: live}, live},
		"adopted":       {Running{Spec: &api.GuestSpec{Adopt: "/qmp"}}, live},
		"bridge":        {Running{Spec: spec, Bridged: true}, live},
		"its disks are": {Running{Spec: spec, DisksArriving: true}, live},
		"its memory is": {Running{Spec: spec, MemoryAstray: true}, live},
		"specification": {Running{Spec: &api.GuestSpec{Vcpus: 2}}, live},
		"boot files":    {Running{Spec: spec, Image: live}, image(storage.KindBootFile)},
		"mode stop":     {Running{Spec: spec, Image: live}, image(storage.KindDisk)},
	} {
		if err := Keepable(c.guest, spec, c.to); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
}
