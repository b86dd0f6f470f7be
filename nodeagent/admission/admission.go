// Package admission records which batch jobs may have guests on this node. The batch system's hooks write the
// records as root, the agent reads them, and jobs find their certificates in them. Nothing here needs a running
// agent or a coordinator.
//
// Each job has a directory:
//
//	admission.json  its user, and the coordinators; the job is admitted while this file exists
//	job.pem         its certificate and key; only its user can read them
//	ca.crt          the authority's certificate
//	anchor          a file that the job's processes lock; see anchor.go and room.go
//	guests/         a link to the memory of each guest that the job has on this node
//	*.site          a socket for each gateway of those guests; see package siteport
package admission

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"fermata/internal/atomicfile"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/wait"
	"fermata/vmm/qemu"
)

// Dir is the directory with the jobs of a node. A reboot must empty it.
type Dir string

// DefaultDir is the usual Dir.
const DefaultDir Dir = "/run/fermata-jobs"

const (
	recordFile      = "admission.json"
	certificateFile = "job.pem"
	anchorFile      = "anchor"
	guestsDir       = "guests"
)

// Job is a job that is admitted.
type Job struct {
	ID           string   `json:"id"`
	UID          uint32   `json:"uid"`
	GID          uint32   `json:"gid"`
	Groups       []uint32 `json:"groups"` // none: those of its anchor
	Coordinators []string `json:"coordinators"`

	dir string
}

func (j Job) path(name string) string { return filepath.Join(j.dir, name) }

// Files returns the paths of the job's certificate.
func (j Job) Files() identity.Files {
	return identity.Files{Cert: j.path(certificateFile), Key: j.path(certificateFile), CA: j.path(identity.CACertFile)}
}

// Admit admits a job, and gives its user a certificate that is signed with the node's. It is idempotent.
func (d Dir) Admit(j Job, node *identity.Identity) error {
	if err := api.CheckJobWord("job", j.ID); err != nil {
		return err
	}
	if j.UID == 0 {
		return fault.New(fault.Denied, "job %s belongs to root, and guests never run as root", j.ID)
	}
	j.dir = filepath.Join(string(d), j.ID)
	if old, err := d.Find(j.ID); err == nil && old.UID != j.UID { // the end of an earlier job with this ID was missed
		if err := os.RemoveAll(j.dir); err != nil {
			return err
		}
	}
	authority, err := os.ReadFile(node.Files().CA)
	if err != nil {
		return err
	}
	record, err := json.Marshal(j)
	if err != nil {
		return err
	}
	for _, dir := range []string{string(d), j.dir, j.path(guestsDir)} {
		if err := errors.Join(os.MkdirAll(dir, 0o755), os.Chmod(dir, 0o755)); err != nil { // whatever the umask is
			return err
		}
	}
	anchor, err := os.OpenFile(j.path(anchorFile), os.O_CREATE, 0o600) // a new file would drop the locks
	if err != nil {
		return err
	}
	err = errors.Join(anchor.Chown(int(j.UID), int(j.GID)), anchor.Close(), j.write(identity.CACertFile, authority, 0o644, writer), j.certify(node))
	if err != nil {
		return err
	}
	return j.write(recordFile, record, 0o644, writer)
}

func (j Job) certify(node *identity.Identity) error {
	certificate, err := node.Delegate(j.UID, j.ID)
	if err != nil {
		return err
	}
	return j.write(certificateFile, certificate, 0o400, int(j.UID))
}

// Renew replaces the job's certificate if half of its time has passed.
func (j Job) Renew(node *identity.Identity) error {
	info, err := os.Stat(j.path(certificateFile))
	if errors.Is(err, fs.ErrNotExist) || err == nil && time.Since(info.ModTime()).Abs() < identity.JobValidity/2 {
		return nil // without a certificate, the job is ending
	}
	return errors.Join(err, j.certify(node))
}

// writer is the owner that leaves a file to the user who writes it (chown(2)).
const writer = -1

// write replaces a file atomically.
func (j Job) write(name string, data []byte, mode fs.FileMode, owner int) error {
	return atomicfile.Fill(j.path(name), atomicfile.Options{}, func(f *os.File) error {
		_, err := f.Write(data)
		return errors.Join(err, f.Chmod(mode), f.Chown(owner, -1))
	})
}

// Find returns a job. The error wraps fs.ErrNotExist if the job is not admitted.
func (d Dir) Find(id string) (Job, error) {
	if err := api.CheckJobWord("job", id); err != nil {
		return Job{}, err
	}
	j := Job{dir: filepath.Join(string(d), id)}
	record, err := os.ReadFile(j.path(recordFile))
	if errors.Is(err, fs.ErrNotExist) {
		return j, fault.Wrap(fault.Unavailable, fs.ErrNotExist, "job %s is not admitted on this node: %s", id, j.path(recordFile))
	}
	if err == nil {
		err = json.Unmarshal(record, &j)
	}
	return j, err
}

// All returns the jobs that are admitted, sorted by ID. It leaves out those that it cannot read.
func (d Dir) All() (all []Job) {
	entries, _ := os.ReadDir(string(d)) // a node without jobs has no such directory
	for _, e := range entries {
		if j, err := d.Find(e.Name()); err == nil {
			all = append(all, j)
		}
	}
	return all
}

func (d Dir) guestLink(job *api.Job, memoryDir string) string {
	return filepath.Join(string(d), job.GetId(), guestsDir, filepath.Base(memoryDir))
}

// AddGuest records that a guest of a job has its memory in memoryDir. It does nothing if job is nil. Call it before
// QEMU starts, and check the admission afterwards: either End then finds the guest, or the check fails.
func (d Dir) AddGuest(job *api.Job, memoryDir string) error {
	if job == nil {
		return nil
	}
	if err := os.Symlink(memoryDir, d.guestLink(job, memoryDir)); err != nil && !errors.Is(err, fs.ErrExist) {
		return fault.Wrap(fault.Unavailable, err, "add a guest to %s", job.Text())
	}
	return nil
}

// RemoveGuest undoes AddGuest. It is idempotent.
func (d Dir) RemoveGuest(job *api.Job, memoryDir string) error {
	if job == nil {
		return nil
	}
	return os.RemoveAll(d.guestLink(job, memoryDir))
}

// guests returns the links to the job's guests.
func (j Job) guests() []fs.DirEntry {
	links, _ := os.ReadDir(j.path(guestsDir)) // without the directory, there are none
	return links
}

// agentPatience is how long End waits for the agent to destroy guests. The agent looks once a second.
const agentPatience = 3 * time.Second

// End ends the admission of a job, and returns when its guests, their memory and its certificate are gone. If the
// agent does not destroy the guests, End kills them. The next agent then removes their remaining files. End is
// idempotent.
func (d Dir) End(ctx context.Context, id string) error {
	if err := api.CheckJobWord("job", id); err != nil {
		return err
	}
	j := Job{dir: filepath.Join(string(d), id)}
	if err := errors.Join(os.RemoveAll(j.path(recordFile)), os.RemoveAll(j.path(certificateFile))); err != nil {
		return err
	}
	patient, cancel := context.WithTimeout(ctx, agentPatience)
	defer cancel()
	_ = wait.Until(patient, pollPause, func() (bool, error) { return len(j.guests()) == 0, nil }) // the loop takes the rest
	for _, link := range j.guests() {
		memory, err := os.Readlink(filepath.Join(j.path(guestsDir), link.Name()))
		if err != nil {
			continue // the agent has destroyed it just now
		}
		if _, err = qemu.EndStrays(ctx, memory); err == nil {
			err = os.RemoveAll(memory)
		}
		if err != nil {
			return fmt.Errorf("end guest %s: %w", link.Name(), err)
		}
	}
	return os.RemoveAll(j.dir)
}
