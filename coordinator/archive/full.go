package archive

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"fermata/imageio/vfs"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// spaceBudget limits the wait for figures that only adorn an error.
const spaceBudget = time.Second

// ExplainFull adds the cause and a remedy to an error if the repository had no room. It returns other errors as they
// are. It goes by the text, because only that arrives from a node.
func (a *Archive) ExplainFull(ctx context.Context, err error) error {
	dir := filepath.Clean(a.repo.Config().Dir)
	if fault.ClassOf(err) != fault.NoSpace || !strings.Contains(err.Error(), dir+"/") {
		return err
	}
	var cause string
	switch {
	case strings.Contains(err.Error(), unix.EDQUOT.Error()):
		cause = "the repository is over a quota on bytes or files"
	case strings.Contains(err.Error(), unix.ENOSPC.Error()):
		cause = "the repository is full" + spaceLeft(ctx, dir)
	default:
		return err
	}
	return fault.WithHint(fmt.Errorf("%s: %w", cause, err),
		"delete checkpoints with fermata repo prune --keep-last N, or get more room")
}

// spaceLeft shows whether bytes or inodes have run out, which cause the same error. It is empty if that is unknown.
func spaceLeft(ctx context.Context, dir string) string {
	st, err := vfs.Call(ctx, new(vfs.Bounds), spaceBudget, "statfs", dir, func() (st unix.Statfs_t, err error) {
		err = unix.Statfs(dir, &st)
		return st, err
	}, nil)
	if err != nil || st.Blocks == 0 {
		return ""
	}
	left := text.Bytes(st.Bavail * uint64(st.Frsize))
	if st.Files > 0 && st.Ffree <= st.Files { // some file systems have no limit
		left += fmt.Sprintf(" and %d of %d inodes", st.Ffree, st.Files)
	}
	return " (free now: " + left + ")"
}
