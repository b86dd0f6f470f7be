package filler

import (
	"context"
	"path/filepath"
	"slices"
	"strings"

	"fermata/imageio/repository"
	"fermata/nodeagent/pager"
)

// memoryPrefix begins the name of the directory of a job for memory. Earlier versions ignore it.
const memoryPrefix = "memory-"

// MemoryJobOf returns the job for the memory of a guest, and its directory. That is empty if there is no such job, or
// if the guest's QEMU has ended.
func MemoryJobOf(guestDir string) (dir string, job Job, err error) {
	if dir, err = MemoryDirOf(guestDir); err == nil && dir != "" {
		job, err = readJob(dir)
	}
	return dir, job, err
}

// MemoryDirOf is MemoryJobOf without the job.
func MemoryDirOf(guestDir string) (string, error) {
	dirs, err := submittedAs(guestDir, memoryPrefix)
	if err != nil || len(dirs) == 0 || hasEnded(guestDir) {
		return "", err
	}
	return dirs[0], nil
}

func isMemoryJob(dir string) bool { return strings.HasPrefix(filepath.Base(dir), memoryPrefix) }

// arrival fills the memory of one job. It implements pager.Source.
type arrival struct {
	*pager.Server
	packs   *packSet
	pacer   *pacer
	limited bool // see Job
}

// beginMemory starts to fill the memory of a job.
func (s *server) beginMemory(ctx context.Context, dir string, job Job) (err error) {
	s.library.allow(job.Bases)
	a := &arrival{packs: newPackSet(s.library, job.Packs, job.MorePacksIn), pacer: s.memoryPacer, limited: job.Limited}
	for _, other := range s.arrivals {
		if slices.Equal(other.packs.names, job.Packs) {
			a.packs = other.packs
		}
	}
	if a.Server, err = pager.Serve(ctx, dir, *job.Memory, a); err == nil {
		s.arrivals[dir] = a
	}
	return err
}

// scanMemory ends the arrivals whose jobs are not among dirs, begins new ones, and adds their reports.
func (s *server) scanMemory(ctx context.Context, dirs []string, reports map[string]Report) {
	for dir, a := range s.arrivals {
		if slices.Contains(dirs, dir) {
			continue
		}
		if err := a.Close(); err != nil {
			s.log.Warn("cannot end a job", "job", dir, "error", err)
		}
		delete(s.arrivals, dir)
	}
	for _, dir := range dirs {
		if s.arrivals[dir] == nil {
			job, err := readJob(dir)
			if err == nil {
				err = s.beginMemory(ctx, dir, job)
			}
			if err != nil {
				reports[dir] = Report{Problem: explainMemory(err), Memory: pager.Progress{Waiting: true}}
				continue
			}
		}
		progress, problem := s.arrivals[dir].Status()
		reports[dir] = Report{Served: true, Complete: progress.Complete, Problem: explainMemory(problem), Memory: progress}
	}
}

// silentScans is the number of scans without a call after which the agent counts as hanging. The process counts scans
// instead of time, because a pause of the whole host stops both.
const silentScans = 5

// noteSilence lets guests write again that wait for an agent that hangs.
func (s *server) noteSilence() {
	if s.silent++; s.silent == silentScans {
		for _, a := range s.arrivals {
			a.Revoke()
		}
	}
}

// Read implements pager.Source.
func (a *arrival) Read(ctx context.Context, b pager.Block, read func(*repository.Opened) error) error {
	image, err := a.packs.open(ctx, b.Image, b.Guide)
	if err == nil {
		err = read(image)
	}
	if err != nil && ctx.Err() == nil {
		a.packs.suspect.Store(true)
	}
	return err
}

// Pace implements pager.Source.
func (a *arrival) Pace(ctx context.Context, bytes int64, work func()) {
	if !a.limited {
		bytes = 0
	}
	a.pacer.Pace(ctx, bytes, work)
}

// Demand implements pager.Source.
func (a *arrival) Demand() { a.pacer.noteDemand() }
