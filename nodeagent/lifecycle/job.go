package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"fermata/nodeagent/admission"
	"fermata/nodeagent/cgroup"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/hostfile"
	"fermata/nodeagent/internal/consolelog"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm"
	"fermata/vmm/uffd"
)

// asUser enters the user of a job into the specifications of its guests, and returns a context in which files are
// opened as that user. It refuses a job that does not run on this node, or wants more than a job may have.
func (k *Keeper) asUser(ctx context.Context, req *api.CreateGuestsRequest) (context.Context, error) {
	job := req.Guests[0].GetJob()
	if slices.ContainsFunc(req.Guests, func(g *api.GuestSpec) bool { return !proto.Equal(g.Job, job) }) {
		return nil, fault.New(fault.Invalid, "create: the guests belong to different jobs")
	}
	var user *api.User
	if job != nil {
		admitted, anchor, err := k.Jobs.Anchored(job)
		if err == nil {
			err = admission.CheckMemory(job, anchor, req.Guests)
		}
		if err != nil {
			return nil, err
		}
		user = &api.User{Uid: admitted.UID, Gid: admitted.GID, Groups: admitted.Groups}
		for _, bridge := range bridgesOf(req) {
			if !slices.Contains(k.JobBridges, bridge) {
				return nil, fault.New(fault.Denied, "jobs may not use bridge %s; it is not among the job_bridges of node %s", bridge, k.Host.Node)
			}
		}
	}
	for _, g := range req.Guests {
		if g.User = user; job != nil && g.Adopt != "" {
			return nil, fault.New(fault.Denied, "a job cannot adopt guests")
		}
	}
	return k.Files.For(hostfile.As(ctx, user), req.Cluster), nil
}

// joinJob moves the new QEMU of a job's guest into the job's control groups.
func (k *Keeper) joinJob(g *guest.Guest) error {
	if g.Spec.Job == nil {
		return nil
	}
	_, anchor, err := k.Jobs.Anchored(g.Spec.Job)
	if err == nil {
		err = cgroup.Join(g.Machine.PID(), anchor)
	}
	if err != nil {
		return fmt.Errorf("move QEMU into the control groups of its job: %w", err)
	}
	return nil
}

// placeSavedConsole gives the restored guest of a job what its checkpoint has of its console.
func (b *builder) placeSavedConsole(ctx context.Context) (err error) {
	if b.guest.Spec.Job == nil || b.image == nil {
		return nil
	}
	var saved []byte
	if obj := storage.Find(b.image, storage.KindChannel, storage.ChannelConsole); obj != nil {
		saved, err = b.readBytes(ctx, obj, consolelog.MaxSavedBytes)
	}
	if err == nil {
		err = consolelog.Place(b.guest.Dir, saved)
	}
	if err != nil {
		return fmt.Errorf("restore the console: %w", err)
	}
	return nil
}

// EndOrphans destroys the guests of jobs that have ended on this node. It needs no coordinator.
func (k *Keeper) EndOrphans(ctx context.Context) error {
	orphan := func(g *guest.Guest) bool {
		if g.Spec.Job == nil {
			return false
		}
		admitted, err := k.Jobs.Find(g.Spec.Job.Id)
		return errors.Is(err, fs.ErrNotExist) || err == nil && admitted.UID != g.Spec.Job.Uid
	}
	var errs []error
	for _, c := range k.Host.Clusters() {
		if !slices.ContainsFunc(c.All(), orphan) {
			continue
		}
		if err := c.TakeTurn(ctx); err != nil {
			return err
		}
		if slices.ContainsFunc(c.All(), orphan) { // the holder of the turn may have replaced them
			k.Host.Log.Info("destroying the guests of a job that has ended", "cluster", c.Name)
			errs = append(errs, k.end(ctx, c))
			k.Host.Tell()
		}
		c.EndTurn()
	}
	return errors.Join(errs...)
}

// throughProcess returns a writer for a memory block that uses QEMU's own mapping of the file f. The kernel then
// charges new pages to QEMU's control group instead of the agent's (shmem_get_folio_gfp in mm/shmem.c).
func throughProcess(pid int, f *os.File, mem vmm.Memory) (io.WriterAt, error) {
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	mappings, err := uffd.Mappings(pid, info)
	if err != nil {
		return nil, err
	}
	for _, m := range mappings {
		if m.Writable && m.Offset == uint64(mem.Offset) && m.Len >= mem.Size {
			return processMemory{pid: pid, start: m.Addr, size: mem.Size}, nil
		}
	}
	return nil, fmt.Errorf("QEMU has not mapped %s in one piece", mem.Path)
}

// processMemory is a range in the address space of another process.
type processMemory struct {
	pid         int
	start, size uint64
}

// WriteAt implements io.WriterAt.
func (m processMemory) WriteAt(p []byte, off int64) (int, error) {
	if off < 0 || uint64(off)+uint64(len(p)) > m.size {
		return 0, io.ErrShortWrite
	}
	for done := 0; done < len(p); {
		from := unix.Iovec{Base: &p[done]}
		from.SetLen(len(p) - done)
		to := unix.RemoteIovec{Base: uintptr(m.start) + uintptr(off) + uintptr(done), Len: len(p) - done}
		n, err := unix.ProcessVMWritev(m.pid, []unix.Iovec{from}, []unix.RemoteIovec{to}, 0)
		if err != nil {
			return done, fmt.Errorf("write to the memory of QEMU, whose job or node may have too little memory: %w", err)
		}
		done += n
	}
	return len(p), nil
}
