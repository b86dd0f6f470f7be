package access

import (
	"context"
	"io"
	"io/fs"
	"path"
	"slices"
	"strings"

	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// flushScript flushes only the files that it gets, if it can open them: to flush more could hide what a program under
// test has forgotten to. Without any, it flushes everything.
const flushScript = `for f; do [ -r "$f" ] || exec sync; done; sync "$@"`

// mostFlushBytes bounds the names for flushScript. They fit into an ssh packet, and for more, one sync is faster.
const mostFlushBytes = 6 << 10

// flush makes the guest write copied entries, and their names, to its disks. Not each sftp server can do that.
func (g inGuest) flush(ctx context.Context, entries []entry) error {
	home, err := g.Getwd() // commands may start elsewhere
	if err != nil {
		return g.failure(ctx, ".", err)
	}
	var said beginning
	command := append([]string{"sh", "-c", flushScript, "sh"}, toFlush(home, entries)...)
	status, err := g.session.Run(ctx, Quote(command...), nil, io.Discard, &said)
	const notFound = 127
	if err == nil && status != 0 && status != notFound {
		err = fault.New(fault.Aborted, "the guest cannot write the copy to its disk: sync has ended with status %d: %s",
			status, text.Shown(strings.TrimSpace(string(said))))
	}
	return err
}

// toFlush returns the arguments of flushScript.
func toFlush(home string, entries []entry) (names []string) {
	size := 0
	add := func(name string) {
		if name != "" && !slices.Contains(names, name) {
			names, size = append(names, name), size+len(name)+1
		}
	}
	for _, e := range entries {
		if !path.IsAbs(e.to) {
			e.to = below(home, e.to)
		}
		if e.info.Mode()&fs.ModeSymlink == 0 {
			add(e.to)
		}
		parent, _ := path.Split(strings.TrimRight(e.to, "/"))
		if add(parent); size > mostFlushBytes {
			return nil
		}
	}
	return names
}

// beginning keeps as much of an output as a message shows.
type beginning []byte

func (b *beginning) Write(p []byte) (int, error) {
	*b = append(*b, p[:min(len(p), 300-len(*b))]...)
	return len(p), nil
}
