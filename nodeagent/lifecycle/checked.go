package lifecycle

import (
	"sync"
	"time"

	"fermata/imageio/repository"
)

// checkedLasts is how long the reader of a check is kept. Its index takes 1 % of the size of the checkpoint, and no
// Create follows a dry run.
const checkedLasts = 30 * time.Second

// checkedReaders hands the tables of the packs that Check has read to the Create that follows. The zero value is empty.
//
// Concurrency: safe for use by several goroutines.
type checkedReaders struct {
	byCluster sync.Map // from string to *checkedReader
}

type checkedReader struct {
	*repository.Reader
	expiry *time.Timer
}

// leave keeps a reader that the caller no longer uses.
func (c *checkedReaders) leave(cluster string, reader *repository.Reader) {
	kept := &checkedReader{Reader: reader}
	kept.expiry = time.AfterFunc(checkedLasts, func() { c.byCluster.CompareAndDelete(cluster, kept) })
	c.byCluster.Store(cluster, kept)
}

// passOn lets a new reader inherit from that of the cluster's last check. Either may be nil.
func (c *checkedReaders) passOn(cluster string, to *repository.Reader) {
	found, _ := c.byCluster.LoadAndDelete(cluster)
	if kept, is := found.(*checkedReader); is {
		if kept.expiry.Stop(); kept.Reader != nil && to != nil {
			to.Inherit(kept.Reader)
		}
	}
}
