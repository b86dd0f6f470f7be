package etcdembed

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestLockDir_WaitsForALockThatLingers(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		lingering, err := lockDir(t.Context(), dir)
		if err != nil {
			t.Fatal(err)
		}
		time.AfterFunc(time.Second, func() { _ = lingering.Close() }) // nothing was written
		next, err := lockDir(t.Context(), dir)
		if err == nil {
			err = next.Close()
		}
		if err != nil {
			t.Error(err)
		}
	})
}
