package access

import (
	"fmt"
	"os"
	"slices"
	"testing"
)

func TestToFlush_HasFilesAndTheirDirectories(t *testing.T) {
	file, err := os.Stat("flush_test.go")
	noFailure(t, err)
	link, err := os.Lstat("/proc/self")
	noFailure(t, err)
	entries := []entry{
		{to: "-a", info: file}, {to: "b/", info: file}, {to: "/etc/link", info: link}, {to: "/", info: file},
	}
	want := []string{"/home/-a", "/home/", "/home/b/", "/etc/", "/"}
	if got := toFlush("/home", entries); !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
	for i := range mostFlushBytes {
		entries = append(entries, entry{to: fmt.Sprint(i), info: file})
	}
	if got := toFlush("/home", entries); got != nil {
		t.Errorf("%d names, want one sync of everything", len(got))
	}
}
