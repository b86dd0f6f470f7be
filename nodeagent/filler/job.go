// Package filler is the process that serves lazy disks and lazy memory to QEMU, and fills them from the repository.
// It outlives the agent, and exits when it has no job. The package also contains the agent's client.
//
// All state is in files: a Job in the directory of its guest, and the record of each lazyfile.File or pager.Block.
// So the process may be killed at any time. QEMU holds its requests until the next one listens.
package filler

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"fermata/imageio/extent"
	"fermata/imageio/repository"
	"fermata/internal/atomicfile"
	"fermata/nodeagent/pager"
	"fermata/protocol/fault"
	"fermata/vmm/process"
	"fermata/vmm/qemu"
)

const (
	jobPrefix = "lazy-" // begins the name of a job's directory
	jobName   = "job.json"

	// version is that of jobs, and callVersion that of messages. An agent replaces a process that has another one.
	version     = 1
	callVersion = 2
)

// Job is the order to serve one file to one guest. Several jobs may name the same read-only file.
type Job struct {
	Version  int            `json:"version"` // set by Submit
	Disk     string         `json:"disk"`    // name of the disk, for messages
	Path     string         `json:"path"`    // of a file for which lazyfile.Begin was called
	Writable bool           `json:"writable"`
	Image    repository.Ref `json:"image"`
	Packs    []string       `json:"packs"`
	// MorePacksIn names a checkpoint; see repository.NewPartReader.
	MorePacksIn string `json:"more_packs_in,omitempty"`
	// Bases has the paths of base images outside the repository that the agent has allowed, by their
	// SHA-256 in hexadecimal digits. Pages of the image may be references into them.
	Bases map[string]string `json:"bases"`
	// The file holds these Parts of the image one after the other, from the offset Start.
	Start int64           `json:"start"`
	Parts []extent.Extent `json:"parts"`
	Guide string          `json:"guide,omitempty"` // of Image; see repository.Reader.Follow

	// Memory makes this the order to fill the guest's memory instead. Of the fields above, only those on packs and bases apply.
	Memory *pager.Job `json:"memory,omitempty"`
	// Limited applies Settings.BytesPerSecond to Memory, because no command waits for it.
	Limited bool `json:"limited,omitempty"`
}

// Submit stores the job in the directory of its guest. It returns the job's own directory, which is
// the qemu.Image.Server of the file. To end the job, remove that directory.
func (j Job) Submit(guestDir string) (dir string, err error) {
	j.Version = version
	data, err := json.Marshal(j)
	if err != nil {
		return "", err
	}
	prefix := jobPrefix
	if j.Memory != nil {
		prefix = memoryPrefix
	}
	dir = filepath.Join(guestDir, prefix+rand.Text()) // never the name of an earlier incarnation's job
	if err := os.Mkdir(dir, 0o700); err != nil {
		return "", err
	}
	// QEMU reaches the socket through a descriptor of this directory. Only root may enter its parent.
	if err := os.Chmod(dir, 0o711); err != nil {
		return "", err
	}
	return dir, atomicfile.Replace(filepath.Join(dir, jobName), data)
}

func readJob(dir string) (j Job, err error) {
	data, err := os.ReadFile(filepath.Join(dir, jobName))
	if err == nil {
		err = json.Unmarshal(data, &j)
	}
	if err == nil && j.Version != version {
		err = fmt.Errorf("job %s has version %d, but this program supports only %d", dir, j.Version, version)
	}
	return j, err
}

// submitted returns the directories of all jobs for the disks of a guest, even if it has ended.
func submitted(guestDir string) ([]string, error) { return submittedAs(guestDir, jobPrefix) }

// errStateAway means that the list of jobs cannot be read. The agent creates that directory when it starts.
var errStateAway = errors.New("the directory of the guests is not there; is the agent's state_dir mounted?")

// ofGuestsDir translates an error of opening the directory of all guests.
func ofGuestsDir(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return fault.Wrap(fault.Unavailable, errStateAway, "%v", err)
	}
	return err
}

func submittedAs(guestDir, prefix string) (dirs []string, err error) {
	guests, err := os.OpenRoot(filepath.Dir(guestDir)) // what is missing below it is not merely unmounted
	if err != nil {
		return nil, ofGuestsDir(err)
	}
	defer guests.Close()
	name := filepath.Base(guestDir)
	entries, err := fs.ReadDir(guests.FS(), name)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), prefix) {
			continue
		}
		dir := filepath.Join(guestDir, e.Name())
		if _, err := guests.Stat(filepath.Join(name, e.Name(), jobName)); !errors.Is(err, fs.ErrNotExist) {
			dirs = append(dirs, dir)
		}
	}
	return dirs, nil
}

// JobsOf returns the directories of the jobs for a guest's disks. A guest whose QEMU has ended has only those that Outlast
// has kept.
func JobsOf(guestDir string) (dirs []string, err error) {
	if dirs, err = submitted(guestDir); err != nil {
		return nil, err
	}
	if len(dirs) > 0 && hasEnded(guestDir) {
		return slices.DeleteFunc(dirs, func(dir string) bool { return !outlasts(dir) }), nil
	}
	return dirs, nil
}

// hasEnded reports whether a guest's QEMU was launched, and has certainly ended.
func hasEnded(guestDir string) bool {
	state, err := qemu.ReadState(guestDir)
	if err != nil {
		return false
	}
	now, err := process.Identify(state.PID)
	return errors.Is(err, fs.ErrNotExist) || err == nil && now != state.Process()
}

// allJobs returns the directories of the jobs of all guests below dir.
func allJobs(dir string) (dirs []string, err error) {
	guests, err := os.ReadDir(dir)
	if err != nil {
		return nil, ofGuestsDir(err)
	}
	for _, g := range guests {
		if !g.IsDir() {
			continue
		}
		some, err := JobsOf(filepath.Join(dir, g.Name()))
		if err != nil {
			return nil, err
		}
		dirs = append(dirs, some...)
		memory, err := MemoryDirOf(filepath.Join(dir, g.Name()))
		if err != nil {
			return nil, err
		}
		if memory != "" {
			dirs = append(dirs, memory)
		}
	}
	return dirs, nil
}
