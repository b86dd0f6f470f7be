package hostfile

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"fermata/protocol/api"
	"fermata/protocol/wait/waittest"
)

func TestDigests_NobodyWaitsForAnotherUsersFiles(t *testing.T) {
	var begun atomic.Int32
	proceed := make(chan struct{})
	d := newDigests(NewFiles(Rules{}, AnswerBudget), openJournal(t), func(work func() error) error {
		if begun.Add(1) <= readsPerUser {
			<-proceed // like a huge file
		}
		return work()
	})
	d.settled = 0
	dir := t.TempDir()
	digest := func(ctx context.Context, name string) {
		f, err := os.OpenFile(filepath.Join(dir, name), os.O_RDONLY|os.O_CREATE, 0o600)
		if err == nil {
			defer d.files.close(f)
			_, err = d.of(ctx, f)
		}
		if err != nil {
			t.Error(err)
		}
	}
	var others sync.WaitGroup
	for i := range 3 * readsPerUser { // three guests for each file
		others.Go(func() { digest(As(t.Context(), &api.User{Uid: 1}), fmt.Sprint("huge", i/3)) })
	}
	waittest.Until(t, time.Minute, "the first user has its places", func() bool { return begun.Load() == readsPerUser })
	digest(As(t.Context(), &api.User{Uid: 2}), "small")
	close(proceed)
	others.Wait()
	if n := begun.Load(); n != readsPerUser+1 || len(d.reading.queues) != 0 {
		t.Errorf("%d reads of %d files, %d queues left", n, readsPerUser+1, len(d.reading.queues))
	}
}
