package capture

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"fermata/imageio/extent"
	"fermata/imageio/repository"
	"fermata/nodeagent/storage"
	"fermata/vmm/descriptor"
)

// File describes what a Copier copies: a file or a part of one.
type File struct {
	Name   string // name of the object
	Path   string
	Offset int64 // offset in the file at which the object begins, in bytes
	Size   int64 // size of the object, in bytes; 0 for the whole file
	// Memory is set for a block of guest memory, which consists of whole pages.
	Memory bool
	// Trim omits a hole at the end. It only applies to whole files.
	Trim bool
}

// kind returns the kind of the object that will hold f.
func (f File) kind() string {
	if f.Memory {
		return storage.KindMemory
	}
	return storage.KindDisk
}

// mappable reports whether f is guest memory that begins at the start of its file.
func (f File) mappable() bool { return f.Memory && f.Offset == 0 }

// Copier is a Volume with one object, which it copies while the guest is paused.
//
// Each call returns when its context ends, because a hanging disk or file system must not keep
// guests paused. Its work then continues in the background, and Disarm waits for it.
type Copier struct {
	budget   *Budget
	file     File
	overflow func(context.Context, Object) error
	hidden   extent.Set // as Expect has learnt

	leftBehind sync.WaitGroup // work in the background

	ready  bool  // Arm has succeeded, so that buffer can be used
	buffer *Warm // owned by the work of Arm until that has ended
	copy   *Copy // owned by the work of Fix until that has ended
}

// Copier returns a Volume for f. If the object does not fit into the budget, overflow has to store
// it while the guest is paused.
func (b *Budget) Copier(f File, overflow func(context.Context, Object) error) *Copier {
	return &Copier{budget: b, file: f, overflow: overflow}
}

// Expect says what Fix will probably have to leave out, so that Arm takes no budget for it.
func (c *Copier) Expect(hidden Hidden) { c.hidden = hidden[c.file.Name] }

// bufferBudget bounds how long Arm prepares memory for the copy. If Arm takes longer, Fix prepares
// the memory itself, which only makes the pause longer.
const bufferBudget = 5 * time.Second

// Arm implements Volume. It prepares memory for the copy of guest memory, and does nothing for
// disks.
func (c *Copier) Arm(ctx context.Context, _ bool) error {
	if !c.file.Memory {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, bufferBudget)
	defer cancel()
	err := c.apart(ctx, func() error {
		f, err := os.Open(c.file.Path)
		if err != nil {
			return err
		}
		c.buffer, err = c.budget.warmAt(ctx, f, c.file.Offset, c.file.Size, c.hidden)
		return errors.Join(err, f.Close())
	})
	c.ready = err == nil
	if errors.Is(err, ErrOverBudget) || errors.Is(err, context.DeadlineExceeded) {
		return nil
	}
	return err
}

// Rearm implements Volume.
func (c *Copier) Rearm(context.Context) error { return nil }

// Fix implements Volume. It copies the file.
func (c *Copier) Fix(ctx context.Context, _ time.Duration, hidden Hidden) (Instant, error) {
	fits := false
	err := c.apart(ctx, func() (err error) {
		fits, err = c.take(ctx, hidden[c.file.Name])
		return err
	})
	switch {
	case err != nil:
		return nil, err
	case !fits:
		return Nothing{}, nil
	}
	return &copied{object: Object{c.file.kind(), c.file.Name, c.copy}, copy: c.copy}, nil
}

// take copies the file. If the copy does not fit into the budget, take lets overflow store the file
// and returns false.
func (c *Copier) take(ctx context.Context, hidden extent.Set) (fits bool, err error) {
	f, err := os.Open(c.file.Path)
	if err != nil {
		return false, err
	}
	defer f.Close()
	size := c.file.Size
	if size == 0 {
		if size, err = wholeSize(f, c.file.Trim); err != nil {
			return false, err
		}
	}
	switch {
	case c.ready:
		c.copy, err = c.buffer.Copy(ctx, f, hidden)
	case c.file.mappable():
		c.copy, err = c.budget.CopyMemory(ctx, f, size, hidden)
	default:
		c.copy, err = c.budget.CopyFile(ctx, f, c.file.Offset, size, hidden)
	}
	if !errors.Is(err, ErrOverBudget) {
		return err == nil, err
	}
	data, err := descriptor.Data(f, c.file.Offset, size)
	if err != nil {
		return false, err
	}
	return false, c.overflow(ctx, Object{c.file.kind(), c.file.Name, repository.SectionOf(f, c.file.Offset, size, data.Subtract(hidden))})
}

// wholeSize returns the size of a file. With trim, it does not count a hole at the end.
func wholeSize(f *os.File, trim bool) (int64, error) {
	fi, err := f.Stat()
	if err != nil {
		return 0, err
	}
	if !trim {
		return fi.Size(), nil
	}
	data, err := descriptor.Data(f, 0, fi.Size())
	if err != nil {
		return 0, err
	}
	var end int64
	for e := range data.All() {
		end = max(end, e.End())
	}
	return min(end, fi.Size()), nil
}

// apart runs work in its own goroutine and returns when it has ended or ctx ends.
func (c *Copier) apart(ctx context.Context, work func() error) error {
	done := make(chan error, 1)
	c.leftBehind.Go(func() { done <- work() })
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Disarm implements Volume. It waits for work in the background, and also frees the copy.
func (c *Copier) Disarm() error {
	c.leftBehind.Wait()
	var errs []error
	if c.buffer != nil {
		errs = append(errs, c.buffer.Close())
	}
	if c.copy != nil {
		errs = append(errs, c.copy.Close())
	}
	c.ready = false
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("free the copy of %s: %w", c.file.Name, err)
	}
	return nil
}

// copied is the Instant of a Copier. It does not delay writes of the guest.
type copied struct {
	Nothing
	object Object
	copy   *Copy
}

// Open implements Instant.
func (c *copied) Open(context.Context) ([]Object, error) { return []Object{c.object}, nil }

// Close implements Instant.
func (c *copied) Close() error { return c.copy.Close() }
