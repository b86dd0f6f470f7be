package filler

import (
	"errors"
	"io/fs"
	"path/filepath"

	"golang.org/x/sys/unix"

	"fermata/imageio/basefile"
	"fermata/imageio/damage"
	"fermata/nodeagent/lazyfile"
	"fermata/protocol/text"
)

// explain describes the problem of a job, with the way out.
func explain(err error) string {
	advice := "check the repository's file system"
	switch {
	case err == nil:
		return ""
	case isFull(err):
		advice = "free some space below the agent's state_dir"
	case errors.Is(err, damage.ErrCorrupt):
		advice = "repair the repository, or roll back to another checkpoint"
	case errors.Is(err, basefile.ErrUnusable):
		advice = "put that file back"
	case errors.Is(err, lazyfile.ErrBroken):
		advice = "roll back to a checkpoint"
	}
	return text.OneLine(err) + "; " + advice
}

// explainMemory is explain for a job that fills memory.
func explainMemory(err error) string {
	file, named := errors.AsType[*fs.PathError](err)
	switch {
	case isFull(err) && named: // a record, which may be in either directory
		return text.OneLine(err) + "; free some space in " + filepath.Dir(file.Path)
	case isFull(err):
		return text.OneLine(err) + "; free some space in the agent's memory_dir"
	case errors.Is(err, unix.ENOMEM): // also what UFFDIO_COPY returns for a full tmpfs
		return text.OneLine(err) + "; free some space in the agent's memory_dir, or some memory on the node"
	}
	return explain(err)
}

func isFull(err error) bool { return errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) }
