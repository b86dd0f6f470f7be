package ledger

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"fermata/internal/atomicfile"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

const (
	formatVersion = 1
	knockFile     = "knock" // asks the holder for a new entry
)

// entry is a file of a directory, in JSON.
type entry struct {
	Version int    `json:"version"`
	Holder  holder `json:"holder"`
	Ended   bool   `json:"ended,omitempty"`
	Record  Record `json:"record"`

	number uint64 // its name; 0: there is none
}

var errOvertaken = errors.New("another process has written to the ledger")

// directory holds the entries.
type directory string

func (d directory) path(number uint64) string {
	return filepath.Join(string(d), strconv.FormatUint(number, 10))
}

func (d directory) make() error {
	for _, dir := range []string{filepath.Dir(string(d)), string(d)} {
		err := os.Mkdir(dir, 0o700)
		if err == nil {
			err = atomicfile.SyncDir(filepath.Dir(dir))
		}
		if errors.Is(err, fs.ErrNotExist) && !d.wasRemoved() {
			return fault.New(fault.Unavailable, "%v", err)
		} else if err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	return nil
}

// wasRemoved tells a missing directory from one whose file system is not mounted.
func (d directory) wasRemoved() bool {
	_, err := os.Stat(filepath.Dir(filepath.Dir(string(d))))
	return err == nil
}

// list returns the numbers of the entries in their order, and all other names. NFS revalidates a directory when it is
// opened (nfs(5)), whereas it may remember for a minute that a name is missing.
func (d directory) list() (numbers []uint64, others []string, _ error) {
	files, err := os.ReadDir(string(d))
	for _, f := range files {
		if n, err := strconv.ParseUint(f.Name(), 10, 64); err == nil {
			numbers = append(numbers, n)
		} else {
			others = append(others, f.Name())
		}
	}
	slices.Sort(numbers)
	return numbers, others, err
}

func (d directory) newest() (e entry, knocked bool, _ error) {
	numbers, others, err := d.list()
	if err != nil || len(numbers) == 0 {
		return e, false, err
	}
	e.number = numbers[len(numbers)-1]
	data, err := os.ReadFile(d.path(e.number))
	if err != nil {
		return e, false, err
	}
	if err := json.Unmarshal(data, &e); e.Version > formatVersion {
		return e, false, fault.New(fault.Mismatch, "a later release of Fermata has written %s", text.Shown(string(d)))
	} else if err != nil || e.Version < formatVersion {
		return e, false, fault.WithHint(fault.New(fault.Corrupt, "%s is damaged", text.Shown(d.path(e.number))),
			"if no job with this key runs, remove that file; the job then continues from its newest checkpoint")
	}
	return e, slices.Contains(others, knockFile), nil
}

// append adds an entry if last is still the newest, and otherwise returns errOvertaken.
func (d directory) append(last, e entry) error {
	e.Version = formatVersion
	data, err := json.Marshal(e)
	if err != nil {
		return err
	}
	exclusive := atomicfile.Options{Durable: true, NoReplace: true}
	err = atomicfile.Fill(d.path(last.number+1), exclusive, func(f *os.File) error {
		now, _, err := d.newest()
		if err == nil && (now.number != last.number || now.Holder.Token != last.Holder.Token) {
			return errOvertaken
		} else if err == nil {
			_, err = f.Write(data)
		}
		return err
	})
	if errors.Is(err, fs.ErrExist) || errors.Is(err, fs.ErrNotExist) {
		return errOvertaken
	} else if err == nil {
		_ = d.clear(last.number + 1) // the next writer tries again
	}
	return err
}

// clear removes all files but the entries from a number on.
func (d directory) clear(from uint64) error {
	numbers, names, err := d.list()
	for _, n := range numbers {
		if n < from {
			names = append(names, strconv.FormatUint(n, 10))
		}
	}
	for _, name := range names {
		if err == nil || errors.Is(err, fs.ErrNotExist) {
			err = os.Remove(filepath.Join(string(d), name))
		}
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

func (d directory) knock() error {
	return os.WriteFile(filepath.Join(string(d), knockFile), nil, 0o600)
}
