package hostfile

import (
	"sync"
	"time"

	"fermata/nodeagent/journal"
)

// deviceDigests holds the digests of block devices, which have no times that would reveal a change.
// They are valid only until the next request to check or create guests, so that all guests of a request
// share one reading.
//
// Concurrency: safe for use by several goroutines.
type deviceDigests struct {
	mu    sync.Mutex
	since time.Time                 // guarded by mu; readings that began earlier are not valid
	sums  map[journal.Digest]string // guarded by mu; by the metadata of the device
}

// timeless reports whether metadata is that of a block device; see Files.stat.
func timeless(is journal.Digest) bool { return is.ChangedNS == 0 }

// ForgetDevices makes m read block devices again. Call it before guests are checked or created.
func (m *Images) ForgetDevices() {
	d := &m.digests.devices
	d.mu.Lock()
	defer d.mu.Unlock()
	d.since, d.sums = time.Now(), map[journal.Digest]string{}
}

// put remembers the result of a reading that began at begun.
func (d *deviceDigests) put(is journal.Digest, begun time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.sums != nil && begun.After(d.since) {
		metadata := is
		metadata.SHA256 = ""
		d.sums[metadata] = is.SHA256
	}
}

func (d *deviceDigests) get(metadata journal.Digest) (sum string, known bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	sum, known = d.sums[metadata]
	return sum, known
}
