package vfs

import (
	"context"
	"errors"

	"golang.org/x/time/rate"
)

// Throttled returns a view of inner that limits how many bytes per second are
// written, to all files together. It does not limit reads, because a restart
// should be fast.
func Throttled(inner FS, bytesPerSecond int64) FS {
	return &throttled{FS: inner, limiter: rate.NewLimiter(rate.Limit(bytesPerSecond), throttleBurst)}
}

// throttleBurst is the largest number of bytes that are written at once.
const throttleBurst = 1 << 20

type throttled struct {
	FS
	limiter *rate.Limiter
}

func (t *throttled) Create(name string) (File, error) {
	f, err := t.FS.Create(name)
	if err != nil {
		return nil, err
	}
	return &throttledFile{f, t.limiter}, nil
}

type throttledFile struct {
	File
	limiter *rate.Limiter
}

func (f *throttledFile) Write(p []byte) (n int, err error) {
	for len(p) > 0 {
		some := p[:min(len(p), throttleBurst)]
		if err := f.limiter.WaitN(context.Background(), len(some)); err != nil {
			return n, err
		}
		m, err := f.File.Write(some)
		n += m
		if err != nil {
			return n, err
		}
		p = p[len(some):]
	}
	return n, nil
}

// Preallocate implements Preallocator if the file does.
func (f *throttledFile) Preallocate(bytes int64) error {
	p, ok := f.File.(Preallocator)
	if !ok {
		return errors.ErrUnsupported
	}
	return p.Preallocate(bytes)
}
