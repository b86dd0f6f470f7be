// Package results keeps a campaign in a directory: what it was started with, a line for each trial, and the reports.
// A process may die at any write, and the next one continues.
package results

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/campaign/origin"
	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/coordinator/spec"
	"fermata/internal/atomicfile"
	"fermata/protocol/fault"
	"fermata/protocol/typed"
)

// The names in the directory.
const (
	stateFile   = "state.json"
	trialsFile  = "trials.jsonl"
	summaryFile = "campaign.json"
	junitFile   = "junit.xml"
	// PageFile is the report for people.
	PageFile  = "report.html"
	trialsDir = "trials"
	newSuffix = ".new" // of a file that is being replaced
)

// format is the magic number of the directory, with its version.
const format = "fermata-campaign-1"

// Inputs is all that decides which trials a campaign has.
type Inputs struct {
	scenario.Source
	Spec   string `json:"spec,omitempty"` // canonical
	Seed   uint64 `json:"seed,string"`
	Drawn  int    `json:"drawn"` // plans
	Repeat int    `json:"repeat"`
	Mode   Mode   `json:"mode,omitempty"`

	Subsets int `json:"subsets,omitempty"` // of each instant
}

// Mode says which command makes the trials of a campaign.
type Mode string

// The modes. Their values are the names of the commands, except for "run".
const (
	Planned Mode = ""
	Explore Mode = "explore"
	Crashes Mode = "crashes"
)

// Difference names something in which two campaigns differ, or returns "". The file may have moved.
func (in Inputs) Difference(other Inputs) string {
	switch {
	case in.Mode != other.Mode:
		return "the command " + cmp.Or(string(in.Mode), "run")
	case in.Subsets != other.Subsets:
		return fmt.Sprint("--subsets ", in.Subsets)
	case in.Text != other.Text:
		return "another file or command"
	case !maps.Equal(in.Vars, other.Vars):
		return "other values for --set"
	case in.Spec != other.Spec:
		return "another specification"
	case in.Seed != other.Seed:
		return fmt.Sprint("the seed ", in.Seed)
	case in.Drawn != other.Drawn:
		return fmt.Sprint("--plans ", in.Drawn)
	case in.Repeat != other.Repeat:
		return fmt.Sprint("--repeat ", in.Repeat)
	}
	return ""
}

// File returns the campaign.
func (in Inputs) File() (*scenario.File, error) {
	s := &spec.Spec{}
	if in.Spec != "" {
		var err error
		if s, err = spec.Stored("", []byte(in.Spec)); err != nil {
			return nil, err
		}
	}
	f, err := scenario.ParseFor(in.Source, s)
	if err != nil {
		return nil, err
	}
	f.Seed, f.Draw.Plans, f.Repeat = in.Seed, in.Drawn, in.Repeat
	return f, nil
}

// State is what a campaign must know to continue.
type State struct {
	Format string    `json:"format"`
	Inputs Inputs    `json:"inputs"`
	Begun  time.Time `json:"begun"`
	// Cluster is the name of its own cluster, and begins those of its branches. It is stored before any is created.
	Cluster    string   `json:"cluster"`
	Checkpoint string   `json:"checkpoint"` // from which trials start; empty: it has not been taken
	Guests     []string `json:"guests"`
	Networks   []string `json:"networks"`
	// Shrinking has the smallest faults so far, by the trial whose shrinking has not come to its end.
	Shrinking map[int][]scenario.Fault `json:"shrinking,omitempty"`
	// Origin is recorded with the checkpoint. Earlier releases have recorded none.
	Origin origin.Marks `json:"origin,omitzero"`
	// Instants are those whose crash states have been checked, in part or wholly. Their tallies are empty.
	Instants []outcome.Instant `json:"instants,omitempty"`
	// Signature is that of Checkpoint, if an exploration has taken it.
	Signature outcome.Signature `json:"signature,omitempty"`
	// Finished says that a search, in a mode other than Planned, has come to its end.
	Finished bool `json:"finished,omitempty"`
	// Survey is there once a campaign that needs one has passed without faults.
	Survey *scenario.Survey `json:"survey,omitempty"`
	Amendments
}

// Dir is an open directory of results. No other process has it open.
//
// Concurrency: several goroutines may call Reserve and Append.
type Dir struct {
	Path  string // absolute
	State State  // its Cluster is empty in a new directory; Save stores it

	mu                  sync.Mutex
	file                *os.File // of trials; guarded by mu
	size                int64    // of its whole lines; guarded by mu
	lastTrial, lastPlan int      // guarded by mu
}

// Create is Open, but creates the directory if need be. It refuses one that has other files and no campaign.
func Create(path string) (*Dir, error) {
	if err := os.MkdirAll(path, 0o777); err != nil {
		return nil, unusable(err)
	}
	entries, err := os.ReadDir(path)
	if err != nil {
		return nil, unusable(err)
	}
	if _, err := os.Stat(filepath.Join(path, stateFile)); err != nil {
		for _, e := range entries {
			if info, err := e.Info(); e.Name() != stateFile+newSuffix &&
				(e.Name() != trialsFile || err != nil || info.Size() > 0) {
				return nil, fault.WithHint(fault.New(fault.Exists, "%s has other files than those of a campaign", path),
					"name another directory with --out")
			}
		}
	}
	return open(path)
}

func unusable(err error) error {
	if fault.ClassOf(err) == fault.Internal {
		return fault.Wrap(fault.Invalid, err, "")
	}
	return err
}

// Open opens the directory of a campaign that has begun.
func Open(path string) (*Dir, error) {
	if _, err := os.Stat(filepath.Join(path, stateFile)); err != nil {
		return nil, fault.WithHint(fault.Wrap(fault.NotFound, err, "%s has no campaign", path),
			"name the directory of results that fermata campaign run has written")
	}
	return open(path)
}

func open(path string) (_ *Dir, err error) {
	d := &Dir{}
	if d.Path, err = typed.Abs(path); err != nil {
		return nil, err
	}
	if err := d.readState(); err != nil { // before a file is created among somebody else's
		return nil, err
	}
	if d.file, err = os.OpenFile(filepath.Join(d.Path, trialsFile), os.O_RDWR|os.O_CREATE, 0o666); err != nil {
		return nil, unusable(err)
	}
	if err = unix.Flock(int(d.file.Fd()), unix.LOCK_EX|unix.LOCK_NB); errors.Is(err, unix.EWOULDBLOCK) {
		err = fault.New(fault.Busy, "another command is using %s", path)
	} else if err = d.readState(); err == nil { // some file systems have no locks
		err = d.recover()
	}
	if err != nil {
		return nil, errors.Join(err, d.file.Close())
	}
	return d, nil
}

func (d *Dir) readState() error {
	path := filepath.Join(d.Path, stateFile)
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return unusable(err)
	}
	d.State = State{}
	if err := json.Unmarshal(data, &d.State); err != nil || d.State.Format != format || d.State.Cluster == "" {
		return fault.New(fault.Mismatch, "%s is not the state of a campaign that this version of Fermata can read", path)
	}
	return nil
}

// Close lets other processes use the directory.
func (d *Dir) Close() error { return d.file.Close() }

// Save stores d.State.
func (d *Dir) Save() error {
	d.State.Format = format
	return d.replace(stateFile, func(w io.Writer) error { return writeJSON(w, d.State) })
}

func writeJSON[T any](w io.Writer, document T) error {
	enc := json.NewEncoder(w)
	enc.SetEscapeHTML(false)
	enc.SetIndent("", "  ")
	return enc.Encode(document)
}

// replace gives a file a new content, completely or not at all.
func (d *Dir) replace(name string, write func(io.Writer) error) error {
	path := filepath.Join(d.Path, name)
	mode := fs.FileMode(0o666)
	if name == stateFile {
		mode = 0o600 // the specification may have secrets
	}
	options := atomicfile.Options{Mode: mode, Temp: path + newSuffix, Sync: true}
	return atomicfile.Fill(path, options, func(f *os.File) error {
		w := bufio.NewWriter(f)
		return errors.Join(write(w), w.Flush())
	})
}

// Remove deletes the campaign's files, and the directory unless it has others. Close is still needed.
func (d *Dir) Remove() error {
	err := os.RemoveAll(filepath.Join(d.Path, trialsDir))
	for _, name := range []string{PageFile, junitFile, summaryFile, trialsFile, stateFile} {
		for _, path := range []string{name + newSuffix, name} {
			if err == nil {
				if err = os.Remove(filepath.Join(d.Path, path)); errors.Is(err, fs.ErrNotExist) {
					err = nil
				}
			}
		}
	}
	_ = os.Remove(d.Path) // it fails if there are others
	return err
}
