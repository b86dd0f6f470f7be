// Package order finds out whether a batch script calls Fermata in the same order in each attempt of its job.
//
// After a requeue, the script runs again from its top. If it has made several identical calls, only their order tells
// them apart, and that fails if the script skips what it knows to be done. Nothing that Fermata can observe shows such
// a skip, so this package reads the script. In doubt, it says that the script can skip.
package order

import (
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/prometheus/procfs"
)

// Script is what a batch script shows about one of its calls. The zero value promises nothing.
type Script struct {
	Kind Kind
	// RequeuesAfter is the number of calls after which the script requeues its own job to make them again, or 0.
	RequeuesAfter int
}

// Kind is what is known about the calls of a script that may look the same. A greater one promises more.
type Kind int

const (
	// Open calls may be skipped, and may be identical.
	Open Kind = iota
	// Distinct calls may be skipped, but then they differ from all others.
	Distinct
	// Fixed calls are the same in each attempt, as far as that gets.
	Fixed
)

// Variable names a call, so that the script can make calls Distinct whatever else it does.
const Variable = "FERMATA_STEP"

// maxScript is the default of Slurm's max_script_size.
const maxScript = 4 << 20

var shells = []string{"sh", "bash", "dash", "ksh", "zsh"}

// Of reads the script that a process runs. That process must have started this one, directly or through
// subshells and wrappers such as time. Otherwise another program decides on the calls.
func Of(pid int) Script {
	words, _ := commandOf(pid)
	if len(words) == 0 || !slices.Contains(shells, filepath.Base(words[0])) {
		return Script{}
	}
	for at := os.Getppid(); at != pid; {
		between, parent := commandOf(at)
		isWrapper := len(between) > len(os.Args) && slices.Equal(between[len(between)-len(os.Args):], os.Args)
		if !isWrapper && !slices.Equal(between, words) {
			return Script{}
		}
		at = parent
	}
	name := slices.IndexFunc(words[1:], func(word string) bool { return !strings.HasPrefix(word, "-") }) + 1
	if name == 0 || !filepath.IsAbs(words[name]) {
		return Script{}
	}
	f, err := os.Open(words[name])
	if err != nil {
		return Script{}
	}
	defer func() { _ = f.Close() }() // only read
	return Read(io.LimitReader(f, maxScript), os.Args[1:])
}

// commandOf returns the command line and the parent of a process, or nothing.
func commandOf(pid int) (words []string, parent int) {
	process, err := procfs.NewProc(pid)
	if err != nil {
		return nil, 0
	}
	stat, err := process.Stat()
	if err != nil {
		return nil, 0
	}
	words, _ = process.CmdLine() // then it has none
	return words, stat.PPID
}
