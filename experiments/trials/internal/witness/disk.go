package witness

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"time"

	"golang.org/x/sys/unix"
)

// The size of a request.
const (
	Sectors     = 8
	sectorBytes = 512
	BlockBytes  = Sectors * sectorBytes
)

// Verb says what a Request does.
type Verb string

// The verbs.
const (
	Read  Verb = "read"
	Write Verb = "write"
	Flush Verb = "flush"
)

// Request becomes exactly one request to a disk, past the page cache.
type Request struct {
	Verb  Verb
	Disk  int // 0 or 1
	Block int
	Fill  byte // each byte of a write
}

// Answer is the outcome of a Request.
type Answer struct {
	Failed bool          // with EIO
	Fills  [Sectors]byte // each byte of each sector that was read
	Took   time.Duration
}

func openDisks() (disks []int, _ error) {
	for _, path := range []string{"/dev/vda", "/dev/vdb"} {
		fd, err := unix.Open(path, unix.O_RDWR|unix.O_DIRECT|unix.O_CLOEXEC, 0)
		if err != nil {
			return nil, fmt.Errorf("open %s: %w", path, err)
		}
		disks = append(disks, fd)
	}
	return disks, nil
}

// Do makes requests, each after the answer to the one before.
func (w *Witness) Do(requests []Request, answers *[]Answer) (err error) {
	block, err := unix.Mmap(-1, 0, BlockBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, unix.Munmap(block)) }()
	for _, r := range requests {
		a, err := do(w.disks[r.Disk], r, block)
		if err != nil {
			return fmt.Errorf("%+v: %w", r, err)
		}
		*answers = append(*answers, a)
		w.mu.Lock()
		w.requests++
		w.mu.Unlock()
	}
	return nil
}

// do needs a block that is aligned for O_DIRECT.
func do(disk int, r Request, block []byte) (a Answer, err error) {
	copy(block, bytes.Repeat([]byte{r.Fill}, BlockBytes))
	begun, n := time.Now(), BlockBytes
	switch at := int64(r.Block) * BlockBytes; r.Verb {
	case Read:
		n, err = unix.Pread(disk, block, at)
	case Write:
		n, err = unix.Pwrite(disk, block, at)
	case Flush:
		err = unix.Fdatasync(disk)
	default:
		err = errors.ErrUnsupported
	}
	a.Took = time.Since(begun)
	switch {
	case errors.Is(err, unix.EIO):
		a.Failed = true
		return a, nil
	case err != nil:
		return a, err
	case n != BlockBytes:
		return a, io.ErrUnexpectedEOF
	}
	for i := range a.Fills {
		sector := block[i*sectorBytes:][:sectorBytes]
		if a.Fills[i] = sector[0]; bytes.Count(sector, sector[:1]) != sectorBytes {
			return a, fmt.Errorf("sector %d is not as any write has left it", i)
		}
	}
	return a, nil
}
