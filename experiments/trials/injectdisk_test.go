package trials

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
)

// mountData mounts the guest's disk, and defines "put FILE TEXT", which overwrites a block and waits for the disk.
const mountData = `mkdir -p /data /tmp; mount -t ext4 -o noatime,lazytime /dev/vda /data; ` +
	`put() { echo $2 | dd of=/data/$1 bs=4096 conv=sync,notrunc,fsync; }; get() { head -n 1 /data/$1; }`

var someLost = regexp.MustCompile(`g1: disk data: [1-9]\d* of \d+ unflushed writes lost`)

// diskFault is what "inject" prints.
type diskFault struct {
	ID      string
	Hits    uint64
	Details []string
}

// struckRig is a Linux guest whose file system gets faults.
type struckRig struct{ driveRig }

func (r struckRig) inject(kind string, flags ...string) (f diskFault) {
	r.Helper()
	r.must(&f, append([]string{"inject", r.cluster, kind, "--guests", "g1", "--for", "1h", "-o", "json"}, flags...)...)
	return f
}

// awaitHits waits until a fault has struck n times.
func (r struckRig) awaitHits(f diskFault, n uint64) diskFault {
	r.Helper()
	waittest.Until(r.T, stepBudget, fmt.Sprintf("%d hits", n), func() bool {
		var list struct{ Faults []diskFault }
		r.must(&list, "inject", "list", r.cluster, "-o", "json")
		f = list.Faults[slices.IndexFunc(list.Faults, func(o diskFault) bool { return o.ID == f.ID })]
		return f.Hits >= n
	})
	return f
}

func (r struckRig) clear() {
	r.Helper()
	r.must(nil, "inject", "clear", r.cluster)
	r.wantNoTrace()
}

func (r struckRig) wantNoTrace() {
	r.Helper()
	var blocks, nodes json.RawMessage
	r.monitor("query-block", qmpArguments{}, &blocks)
	r.monitor("query-named-block-nodes", qmpArguments{"flat": true}, &nodes)
	files, err := filepath.Glob(filepath.Join(filepath.Dir(r.file("guard.sock")), "*"))
	if all := fmt.Sprintf("%s %s %s", blocks, nodes, files); err != nil || strings.Contains(all, "fermata-fault") {
		r.Fatalf("a fault has left a trace: %s, %v", all, err)
	}
}

func (r struckRig) want(command, output string) {
	r.Helper()
	if got := r.inGuest(command); got != output {
		r.Fatalf("%s: %q, want %q", command, got, output)
	}
}

// TestLong_Inject_DiskFaults tries each fault of disks on ext4. It takes about 1 minute.
func TestLong_Inject_DiskFaults(t *testing.T) {
	mustrun.Need(t, mustrun.Tools)
	r := struckRig{driveRig{newRig(t, 1)}}
	image, spec := filepath.Join(r.Dir, "ext4.raw"), filepath.Join(r.Dir, "cluster.yaml")
	r.check(run(t.Context(), "mke2fs", "-q", "-t", "ext4", "-b", "4096", "-E", "lazy_itable_init=0", image, "32M"))
	placeFile(t, spec, []byte(labrun.DiskSpec(r.cluster, mustrun.GuestDir(t), guests.MinMemoryMiB, guests.DiskGuest{},
		"name: data, format: raw, path: "+image)), time.Now())
	r.start()
	r.must(nil, "cluster", "create", "-f", spec)
	r.must(nil, "cluster", "start", r.cluster)
	r.inGuest(mountData + "; put a first; put b first; sync")
	r.refused(fault.NotFound, []string{"g1", `no disk "date"`},
		"inject", r.cluster, "disk-stall", "--guests", "g1", "--for", "1s", "--disk", "date")
	r.checkpoint()

	stall := r.inject("disk-stall")
	r.inGuest("(put a stalled; touch /tmp/done) 2>/dev/null & true")
	r.awaitHits(stall, 1)
	r.inGuest("test ! -e /tmp/done")
	r.clear()
	r.inGuest("wait; rm /tmp/done")

	slow := r.inject("disk-slow", "--rate", "1", "--io", "write")
	r.inGuest("(put a slow; put b slow; touch /tmp/done) 2>/dev/null & true")
	r.awaitHits(slow, 1)
	r.inGuest("test ! -e /tmp/done")
	r.clear()
	r.inGuest("wait; rm /tmp/done")

	failing := r.inject("disk-error")
	r.inGuest("! put a failed")
	r.awaitHits(failing, 1)
	r.inject("power-cut", "--after", "30m")
	r.inject("disk-stall")
	var report restored
	if r.must(&report, "rollback", r.cluster, "-o", "json"); report.Loads[0].Way != inPlace {
		t.Errorf("the guest was restored %+v, want in place", report.Loads)
	}
	r.wantNoTrace()
	r.want("echo 3 >/proc/sys/vm/drop_caches; get a", "first")

	stall = r.inject("disk-stall", "--io", "write")
	r.inGuest("put a flushed 2>/dev/null & true")
	r.awaitHits(stall, 1)
	waittest.Until(t, stepBudget, "checkpoints to let the write pass", func() bool {
		r.checkpoint()
		return r.inGuest("kill -0 $! 2>/dev/null || echo ended") == "ended"
	})
	passed := r.awaitHits(stall, 1).Hits
	r.inGuest("put b lost 2>/dev/null & true")
	r.awaitHits(stall, passed+1)
	if cut := r.awaitHits(r.inject("power-cut"), 1); !someLost.MatchString(fmt.Sprint(cut.Details)) {
		t.Errorf("the power cut says %q, want that writes were lost", cut.Details)
	}
	r.clear()
	r.want(mountData+"; echo $(get a) $(get b)", "flushed first")
}
