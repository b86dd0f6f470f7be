package hostfile

import (
	"errors"
	"os"
	"sync"
	"testing"

	"golang.org/x/sys/unix"
)

// A call that is cancelled closes its file while the check of the type may still run.
func TestWantType_OfAFileThatIsBeingClosed(t *testing.T) {
	for range 100 {
		f, err := os.Open(os.DevNull)
		if err != nil {
			t.Fatal(err)
		}
		var closing sync.WaitGroup
		closing.Go(func() { _ = f.Close() }) // nothing was written
		err = wantType(f, os.DevNull, "a device", unix.S_IFCHR)
		if closing.Wait(); errors.Is(err, unix.EBADF) {
			t.Fatalf("it has used the descriptor after the close: %v", err)
		}
	}
}
