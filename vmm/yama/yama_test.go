package yama

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

func TestExplain_BlamesOnlyScope3AndOnlyForRefusals(t *testing.T) {
	memory := &os.PathError{Op: "open", Path: "/proc/7/mem", Err: unix.EACCES}
	for _, c := range []struct {
		scope  string // empty: the kernel has no Yama
		err    error
		blamed bool
	}{
		{"3\n", memory, true},
		{"3\n", os.NewSyscallError("pidfd_getfd", unix.EPERM), true},
		{"3\n", unix.ESRCH, false},
		{"3\n", nil, false},
		{"2\n", memory, false},
		{"", memory, false},
	} {
		file := filepath.Join(t.TempDir(), "ptrace_scope")
		if c.scope != "" {
			if err := os.WriteFile(file, []byte(c.scope), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if got := explain(c.err, file); !errors.Is(got, c.err) || errors.Is(got, ErrNoTracing) != c.blamed {
			t.Errorf("scope %q: %v became %v; want Yama blamed: %t", c.scope, c.err, got, c.blamed)
		}
	}
}
