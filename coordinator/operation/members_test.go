package operation

import (
	"strings"
	"testing"

	"fermata/coordinator/record"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/imageio/manifest"
	"fermata/protocol/api"
)

func TestLeaveOut_NeedsEvidenceAndFinalDisks(t *testing.T) {
	const text = "{name: c, guests: [{name: bare, memory: 64MiB, kernel: /k}, " +
		"{name: disk, memory: 64MiB, disks: [{name: d, path: /d, format: raw}]}]}"
	s, err := spec.Decode("test", []byte(text))
	if err != nil {
		t.Fatal(err)
	}
	registered, gateway := &api.NodeInfo{}, &api.NodeInfo{Uplinks: []*api.UplinkStatus{{Cluster: "c"}}}
	for name, want := range map[string]struct {
		guest   string
		info    *api.NodeInfo
		saved   bool   // a checkpoint has the guest as powered off
		refusal string // empty: none
	}{
		"no disks":            {"bare", registered, false, ""},
		"disks are saved":     {"disk", registered, true, ""},
		"disks are lost":      {"disk", registered, false, "no checkpoint has its final disks"},
		"forgotten but saved": {"disk", nil, true, ""},
		"forgotten":           {"bare", nil, false, "is not registered"},
		"uplink":              {"bare", gateway, true, "has an uplink"},
	} {
		c := &checkpoint{cluster: store.Cluster{Name: "c"}, spec: s}
		if want.saved {
			c.carried = record.Carried{Guests: []manifest.Guest{{Name: want.guest, PoweredOff: true}}}
		}
		switch err := c.leaveOut(lostNode{"n2", []string{want.guest}, want.info}); {
		case want.refusal == "" && (err != nil || len(c.carried.Guests) != 1 || !c.carried.Guests[0].PoweredOff):
			t.Errorf("%s: guests %v, %v; want the one as powered off", name, c.carried.Guests, err)
		case want.refusal != "" && (err == nil || !strings.Contains(err.Error(), want.refusal)):
			t.Errorf("%s: %v, want a refusal with %q", name, err, want.refusal)
		}
	}
}
