package result

import (
	"runtime"
	"testing"
	"time"
)

func TestSteal_Since(t *testing.T) {
	before, err1 := parseSteal("cpu  1 1 1 1 1 1 1 30 0 0\ncpu0 1 1 1 1 1 1 1 10 0 0\ncpu1 1 1 1 1 1 1 1 20 0 0\nintr 5\n")
	after, err2 := parseSteal("cpu  2 2 2 2 2 2 2 40 0 0\ncpu0 2 2 2 2 2 2 2 17 0 0\ncpu1 2 2 2 2 2 2 2 23 0 0\nintr 6\n")
	if got := after.Since(before); got != 70*time.Millisecond || err1 != nil || err2 != nil {
		t.Errorf("stolen: %s, %v, %v; want 70ms", got, err1, err2)
	}
	if _, err := parseSteal("cpu0 1 1 1 1\n"); err == nil {
		t.Error("a line without steal time was accepted")
	}
	if now, err := ReadSteal(); err != nil || len(now) < runtime.NumCPU() {
		t.Errorf("this machine: %v, %v; want a value for each processor", now, err)
	}
}
