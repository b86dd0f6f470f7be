package environ

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/pid1/process"
	"fermata/cmd/internal/container/plan"
	"fermata/cmd/internal/surroundings"
)

// PrintArgument makes the init's program call Print.
const PrintArgument = "environment"

// Print prints surroundings with the variables of the stored recipe and the umask, or else only an error.
func Print([]string) (status int) {
	encoded, err := encode()
	if err != nil {
		encoded, status = []byte(err.Error()), notMade
	}
	_, _ = os.Stdout.Write(encoded) // Apart would not decode a part
	return status
}

// notMade is the status of Print's errors. Go's run-time takes 2.
const notMade = 125

func encode() ([]byte, error) {
	r, err := Load()
	if err != nil {
		return nil, err
	}
	v, err := r.Make(context.Background(), os.Stderr, os.Stderr)
	if err != nil {
		return nil, err
	}
	return surroundings.Surroundings{Inherited: v, Umask: new(presentUmask())}.Encode()
}

// Apart returns an identity with the variables of the stored recipe, and its umask. The scripts of a SIF run as that
// user in a process of their own, and say gets each line that they print.
func Apart(table *process.Table, id process.Identity, say func(line string)) (process.Identity, error) {
	var files [3]*os.File
	for i := range files {
		fd, err := unix.MemfdCreate("stream", unix.MFD_CLOEXEC)
		if err != nil {
			return id, err
		}
		files[i] = os.NewFile(uintptr(fd), "stream")
		defer func() { _ = files[i].Close() }() // it is in memory
	}
	p, err := table.Start(process.Command{Args: []string{plan.Init, PrintArgument}, As: id, Files: files})
	if err != nil {
		return id, err
	}
	ending := p.Wait()
	said, _ := io.ReadAll(io.NewSectionReader(files[2], 0, 64<<10)) // as far as it goes
	for line := range strings.Lines(string(said)) {
		say(strings.TrimSpace(line))
	}
	encoded, err := io.ReadAll(io.NewSectionReader(files[1], 0, 1<<30))
	switch {
	case err != nil:
		return id, err
	case ending.Status == notMade:
		return id, errors.New(string(encoded))
	case ending.Status != 0:
		return id, fmt.Errorf("read the image's environment: the interpreter %s", ending)
	}
	s, err := surroundings.Decode(encoded)
	id.Env, id.Umask = s.Inherited.List(), s.Umask
	return id, err
}
