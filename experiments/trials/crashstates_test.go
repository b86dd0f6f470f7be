package trials

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"fermata/experiments/internal/containers"
)

// TestLong_Container_CrashStateKeepsItsLoss has a client that would write the lost value again, and that neither a
// signal nor the end of its login stops. It takes about 1 minute.
func TestLong_Container_CrashStateKeepsItsLoss(t *testing.T) {
	r := newContainerRig(t, 1)
	r.check(containers.Write(r.Context(), filepath.Join(r.Dir, "image"), v1.Config{}, r.tree(map[string]string{
		"bin/sh":    "busybox",
		"bin/store": "#!/bin/sh\nhead -n 1 | dd of=/value bs=4096 conv=sync,notrunc oflag=direct status=none; echo acked",
		"bin/ask":   "#!/bin/sh\nwhile :; do echo 42 | timeout 2 nc server 7 | grep acked && sleep 3; sleep 0.2; done",
	})))
	file := r.writeForAll("states.yaml", fmt.Appendf(nil, `
spec:
  name: states
  defaults: {accel: tcg, memory: 160MiB, cmdline: %q}
  guests:
    - {name: server, container: {image: image, command: [nc, -ll, -p, "7", -e, /bin/store]}}
    - {name: client, container: {image: image, command: [sleep, 1d]}}
ready: [{run: "true"}]
setup: # a commit of the journal would flush the disk
  - {in: server, run: "mkdir /m && mount /dev/vdb /m && mount -o remount,commit=600 /m && echo 0 | store"}
load: [{in: client, run: "setsid ask >/dev/console 2>&1 </dev/null & sleep 1"}]
duration: 1m
plans: [{faults: [{kind: power-cut, guests: server, when: ^acked, for: 1s}]}]
heal: [{in: server, run: sleep 4, timeout: 3m}]
checks: [{in: server, run: grep -q 42 /value}]
`, quickBoot))
	out := filepath.Join(r.Dir, "results")
	c, err := r.Search(r.Context(), r.Output(), "crashes", file, out)
	r.check(err)
	var found struct {
		Crashes []struct {
			Smallest struct{ Writes []struct{ Files []string } }
		}
	}
	summary, err := os.ReadFile(filepath.Join(out, "campaign.json"))
	r.check(err)
	r.check(json.Unmarshal(summary, &found))
	if c.Passed == 0 || c.Failed == 0 || len(found.Crashes) != 1 || len(found.Crashes[0].Smallest.Writes) == 0 ||
		!slices.Equal(found.Crashes[0].Smallest.Writes[0].Files, []string{"/value"}) {
		t.Errorf("want that only the loss of a write to /value fails: %s", summary)
	}
}
