package trials

import (
	"bytes"
	"crypto/md5"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/printed"
	"fermata/imageio/vfs/faultfs"
	"fermata/protocol/api"
	"fermata/protocol/identity"
	"fermata/protocol/mustrun"
)

// Sizes of incompressible data in TestCosts.
const (
	costImageBytes = 32 << 20
	costDataBytes  = 16 << 20 // that the guest writes to its memory, and to its disk
)

// costRig has one guest, whose disk has a base image in a repository that counts what is read.
type costRig struct {
	*rig
	storage *faultfs.FS
	image   []byte
	pauses  int // so far
}

// TestLong_Costs checks what starts read and checkpoints store, and that reports and metrics agree with that. The
// measurements rely on it. It takes about 1 minute.
func TestLong_Costs(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD, mustrun.FUSE, mustrun.GuestImage, mustrun.Prometheus)
	storage, dir := faultfs.Temp(t)
	r := &costRig{rig: newRig(t, 1, "--repository", dir, "--metrics"), storage: storage}
	r.start()
	r.image = make([]byte, costImageBytes)
	_, err := rand.NewChaCha8([32]byte{}).Read(r.image)
	r.check(err)
	file := filepath.Join(r.Dir, "image.raw")
	placeFile(t, file, r.image, time.Now())
	r.must(nil, "image", "add", "os", file, "--repository", dir)
	r.must(nil, "cluster", "create", "-f", r.spec(func(string) string {
		return labrun.DiskSpec(r.cluster, mustrun.GuestDir(t), 160, guests.DiskGuest{}, "name: root, image: os")
	}))

	r.startReading("--lazy-disks", 2<<20)
	r.must(nil, "cluster", "stop", r.cluster)
	r.startReading("--eager-disks", costImageBytes)
	r.storeMemory()
	r.storeDisk()
	r.wantPausesCounted()
	r.restoreEachWay()
}

// startReading starts the guest on a node without the image. The node must read some of it, but not twice.
func (r *costRig) startReading(flag string, least int64) {
	r.check(os.RemoveAll(filepath.Join(r.Dir, "nodes", "n1", "state", "images")))
	before := r.storage.Bytes(faultfs.Read)
	r.must(nil, "cluster", "start", r.cluster, flag)
	r.wantImage()
	if read := r.storage.Bytes(faultfs.Read) - before; read < least || read > costImageBytes*3/2 {
		r.Errorf("%s has read %d bytes, want at least %d, and the image at most once", flag, read, least)
	}
}

// wantImage makes the guest read the last 2 MiB of its image.
func (r *costRig) wantImage() {
	const from = costImageBytes - 2<<20
	got := r.inGuest(fmt.Sprintf("dd if=/dev/vda iflag=direct bs=1M skip=%d | md5sum", from>>20))
	if want := fmt.Sprintf("%x", md5.Sum(r.image[from:])); !strings.Contains(got, want) {
		r.Errorf("the guest has read %q, want %s", got, want)
	}
}

// measured takes a checkpoint, whose times must fit together.
func (r *costRig) measured(mode string) checkpoint {
	r.Helper()
	var report struct {
		checkpoint
		Guests []struct{ Mode string } `json:"guests"`
	}
	r.must(&report, "checkpoint", r.cluster, "--mode", mode, "-o", "json")
	r.pauses++
	if len(report.Guests) != 1 || report.Guests[0].Mode != mode {
		r.Errorf("%+v: want one guest in mode %s", report, mode)
	}
	if report.MaxPauseMS <= 0 || min(report.DurableMS, report.MaxLostMS) < report.MaxPauseMS {
		r.Errorf("%+v: want a pause that is a part of the duration, and of the lost work", report)
	}
	return report.checkpoint
}

// fill makes the guest overwrite costDataBytes of a file.
func (r *costRig) fill(from, to string) {
	r.inGuest(fmt.Sprintf("dd if=%s of=%s bs=1M count=%d iflag=fullblock conv=notrunc", from, to, costDataBytes>>20))
}

func (r *costRig) storeMemory() {
	r.measured("live")
	r.fill("/dev/urandom", "/data")
	filled := r.measured("live")
	if min(filled.NonZeroBytes, filled.StoredBytes) < costDataBytes {
		r.Errorf("%+v: want at least %d bytes found and stored", filled, costDataBytes)
	}
	for _, mode := range []string{"live", "stop"} {
		if again := r.measured(mode); again.NonZeroBytes < costDataBytes || again.StoredBytes > costDataBytes/2 {
			r.Errorf("%+v: want the data found, but not stored again", again)
		}
	}
	r.fill("/dev/zero", "/data")
	zeroed := r.measured("live")
	if zeroed.NonZeroBytes > filled.NonZeroBytes-costDataBytes*9/10 || zeroed.StoredBytes > costDataBytes/10 {
		r.Errorf("%+v after %+v: want zeros neither counted nor stored", zeroed, filled)
	}
}

func (r *costRig) storeDisk() {
	for _, mode := range []string{"live", "stop"} {
		r.fill("/dev/urandom", "/dev/vda oflag=direct")
		if cp := r.measured(mode); cp.StoredBytes < costDataBytes {
			r.Errorf("%+v: want at least %d bytes of the disk stored", cp, costDataBytes)
		}
	}
}

func (r *costRig) wantPausesCounted() {
	node, err := r.Node("n1")
	r.check(err)
	text, err := r.Scrape(r.Context(), filepath.Join(r.Dir, "certs", "viewer"), identity.RoleAgent, node, "/metrics")
	r.check(err)
	if want := fmt.Appendln(nil, "fermata_agent_pause_seconds_count", r.pauses); !bytes.Contains(text, want) {
		r.Errorf("the metrics lack %q:\n%s", want, text)
	}
}

func (r *costRig) restoreEachWay() {
	want := r.inGuest("head -c 2000000 /dev/urandom >/data; md5sum /data")
	r.measured("live")
	for _, way := range []string{api.WayLazy, api.WayEager} {
		r.must(nil, "cluster", "stop", r.cluster)
		var report printed.Restart
		r.must(&report, "restart", r.cluster, "--"+way, "--"+way+"-disks", "-o", "json")
		if got := r.inGuest("md5sum /data"); got != want || report.Loads[0].Way != way {
			r.Errorf("%+v, and the memory has %q; want %s, and %q", report, got, way, want)
		}
		r.wantImage()
	}
}
