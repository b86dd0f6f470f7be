package capture

import (
	"context"
	"time"

	"fermata/imageio/repository"
)

// Volume is a part of a guest that a checkpoint captures as it was at one instant: its memory, or a
// disk.
//
//	Arm ── Rearm ── Fix ── Open ── (the objects are read) ── Keep ─┐
//	 ▲       the guest is paused                                   │
//	 └─────────────────────────────────────────────────────────────┘
//
// A Tracker captures memory live, and a Disk captures a disk live. A Copier copies a block of
// memory, or a disk, while the guest is paused.
//
// Concurrency: only one goroutine at a time may use a Volume.
type Volume interface {
	// Arm prepares for Fix while the guest runs. If full is set, the instant contains everything,
	// not only what was written since the last instant that was kept.
	Arm(ctx context.Context, full bool) error
	// Rearm repeats the preparation for what the guest has written since Arm, if that is much. It
	// is called just before Fix, while the guest still runs.
	Rearm(ctx context.Context) error
	// Fix fixes the instant. The guest must stay paused until Fix returns. patience bounds how long
	// a write of the guest may wait later. Hidden memory is not read.
	Fix(ctx context.Context, patience time.Duration, hidden Hidden) (Instant, error)
	// Disarm frees what was prepared. It is idempotent.
	Disarm() error
}

// Instant is the content of a Volume at one instant. It is read while the guest keeps running.
type Instant interface {
	// Open returns the objects to read. It may only be called once.
	Open(ctx context.Context) ([]Object, error)
	// Urgent reports whether a write of the guest is waiting until an object is read.
	Urgent() bool
	// Overdraw keeps writes of the guest from waiting for a reader until end is called, even if that exceeds the Budget.
	Overdraw() (end func())
	// Whole returns nil if everything that was read belongs to the instant, so that no write of the
	// guest has gone unnoticed. It must be called after all objects have been read.
	Whole(ctx context.Context) error
	// Stats returns what the instant has cost so far.
	Stats() Stats
	// Keep records that the instant is part of a durable checkpoint, on which the next one builds.
	// It may be called after Close.
	Keep()
	// Close frees what the instant needs. It is idempotent. For a Tracker and a Disk, it may be called
	// while the objects are being read, which then fails.
	Close() error
}

// Object is the content of one object in a guest's image, such as a block of memory. Its Source is a
// repository.Tracked if it knows what was written since the last instant that was kept.
type Object struct {
	Kind string // kind of the object, as in package storage
	Name string // name of the block or disk
	repository.Source
}

// Forgetful is an optional interface of an Object's Source, which can lose track of the guest's writes.
type Forgetful interface {
	// Lost says why everything counts as changed although an instant was kept. It is empty if the
	// source has not lost track.
	Lost() string
}

// Nothing is an Instant without objects. It stands for a Volume that was not fixed, or whose objects
// have been stored already.
type Nothing struct{}

var (
	_ Volume  = (*Tracker)(nil)
	_ Volume  = (*Copier)(nil)
	_ Volume  = (*Disk)(nil)
	_ Instant = (*Snapshot)(nil)
	_ Instant = (*copied)(nil)
	_ Instant = (*diskInstant)(nil)
	_ Instant = Nothing{}

	_ repository.Source  = (*Source)(nil)
	_ repository.Tracked = (*Source)(nil)
	_ repository.Source  = (*Copy)(nil)
	_ repository.Lender  = (*Copy)(nil)
	_ repository.Tracked = diskSource{}
	_ Forgetful          = diskSource{}
)

// Open implements Instant.
func (Nothing) Open(context.Context) ([]Object, error) { return nil, nil }

// Urgent implements Instant.
func (Nothing) Urgent() bool { return false }

// Overdraw implements Instant.
func (Nothing) Overdraw() (end func()) { return func() {} }

// Whole implements Instant.
func (Nothing) Whole(context.Context) error { return nil }

// Stats implements Instant.
func (Nothing) Stats() Stats { return Stats{} }

// Keep implements Instant.
func (Nothing) Keep() {}

// Close implements Instant.
func (Nothing) Close() error { return nil }
