package devstate

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"fermata/vmm"
	"fermata/vmm/qemu/monitor"
	"fermata/vmm/qemu/ramblock"
	"fermata/vmm/qmp"
)

// xenSaver makes QEMU write the stream with xen-save-devices-state. That stream contains no RAM
// blocks, so xenSaver reads those that belong to the device state from QEMU's process.
type xenSaver struct {
	Machine
	file   *saveFile     // for QEMU's stream; nil before the first use
	blocks *ramblock.Map // nil before the first use
	memory buffers       // for the next record
	ahead  *ahead        // for the next Capture; may be nil
}

// ByXen returns a Saver that uses the command xen-save-devices-state, which does not need Xen. A
// save takes about 2 ms and leaves block devices active.
func ByXen(m Machine) Saver { return &xenSaver{Machine: m} }

// Ready creates the file for the next save, and finds the RAM blocks to read with it.
func (s *xenSaver) Ready(ctx context.Context) error {
	s.ahead = nil
	if err := s.findBlocks(ctx); err != nil {
		return err
	}
	if err := s.openFile(ctx); err != nil {
		return err
	}
	s.memory.ready(s.blockBytes())
	return nil
}

func (s *xenSaver) Close(ctx context.Context) {
	s.closeFile(ctx)
	s.closeBlocks()
}

func (s *xenSaver) closeBlocks() {
	s.ahead = nil
	if s.blocks != nil {
		_ = s.blocks.Close() // we have only read from it
		s.blocks = nil
	}
}

// findBlocks finds the machine's RAM blocks, unless they have not changed since the last time.
func (s *xenSaver) findBlocks(ctx context.Context) error {
	now, err := ramblock.List(ctx, s.Monitor)
	if err != nil {
		return err
	}
	if err := s.CheckBlocks(now); err != nil {
		return err
	}
	if s.blocks != nil && s.blocks.Check(now) == nil {
		return nil
	}
	s.closeBlocks()
	s.blocks, err = ramblock.Find(ctx, s.Monitor)
	return err
}

// blockBytes returns the total size of the blocks that readBlocks reads.
func (s *xenSaver) blockBytes() (n int) {
	for _, b := range s.blocks.Blocks() {
		if !b.IsIn(s.Machine.Memory) {
			n += int(b.Used)
		}
	}
	return min(n, maxBlockBytes)
}

var errTooMuchFirmware = fmt.Errorf("%w: more than %d bytes of firmware and ROMs", vmm.ErrUnsupported, maxBlockBytes)

// readBlocks reads the blocks that belong to the device state. now was listed while the guest was paused.
func (s *xenSaver) readBlocks(now []ramblock.Block) (blocks []blockBytes, err error) {
	if err := s.CheckBlocks(now); err != nil {
		return nil, err
	}
	if err := s.blocks.Check(now); err != nil {
		return nil, err
	}
	var total uint64
	for i, b := range now {
		if b.IsIn(s.Machine.Memory) {
			continue
		}
		if total += b.Used; total > maxBlockBytes {
			return nil, errTooMuchFirmware
		}
		data := s.memory.take(int(b.Used))
		if err := s.blocks.Read(s.blocks.Blocks()[i], data); err != nil {
			return nil, err
		}
		blocks = append(blocks, blockBytes{b.Name, data})
	}
	return blocks, nil
}

// Save implements Saver.
func (s *xenSaver) Save(ctx context.Context) ([]byte, error) {
	s.ahead = nil
	if err := s.openFile(ctx); err != nil {
		return nil, err
	}
	state, err := s.captureListed(ctx)
	if err != nil {
		return nil, err
	}
	return state.checkAndEncode()
}

// saveCall returns the command that makes QEMU write the stream to the file.
func (s *xenSaver) saveCall() *qmp.Call {
	return &qmp.Call{Name: "xen-save-devices-state", Arguments: map[string]any{
		"filename": fmt.Sprintf("/dev/fdset/%d", s.file.set.ID),
		"live":     false, // keeps block devices active
	}}
}

// captureListed makes QEMU write the stream to the file, then lists and reads the blocks that the stream lacks.
func (s *xenSaver) captureListed(ctx context.Context) (state deviceState, err error) {
	if s.blocks == nil { // nobody called Ready
		if err := s.findBlocks(ctx); err != nil {
			return state, err
		}
	}
	if err := s.file.empty(); err != nil {
		return state, err
	}
	var text monitor.Text
	listed, err := ramblock.ListCall(ctx, s.Monitor, &text)
	if err == nil {
		err = s.Monitor.Batch(ctx, s.saveCall(), listed)
	}
	if err != nil {
		return state, err
	}
	now, err := ramblock.Parse(string(text))
	if err != nil {
		return state, err
	}
	state.method = methodXen
	if state.blocks, err = s.readBlocks(now); err != nil {
		return state, err
	}
	state.stream, err = s.readStream()
	return state, err
}

// checkAndEncode returns the record of a state, unless the state could not be restored.
func (s deviceState) checkAndEncode() ([]byte, error) {
	if err := checkCards(s.stream); err != nil {
		return nil, err
	}
	return s.encode(nil), nil
}

// readStream returns the stream that QEMU has written.
func (s *xenSaver) readStream() ([]byte, error) {
	st, err := s.file.file.Stat()
	if err != nil {
		return nil, err
	}
	if err := s.checkSize(st.Size()); err != nil {
		return nil, err
	}
	stream := s.memory.take(int(st.Size()))
	s.memory.stream = max(s.memory.stream, len(stream))
	_, err = s.file.reader.ReadAt(stream, 0)
	return stream, err
}

// saveFile is a file in memory to which QEMU writes device streams. QEMU gets it as a descriptor
// over one monitor connection, because a confined QEMU may be unable to open our paths. A file on
// disk would lengthen the guest's pause.
type saveFile struct {
	client *qmp.Client // the connection over which QEMU has got the file
	file   *os.File    // write-only, because QEMU picks a descriptor with the access mode of its open call
	reader *os.File
	set    qmp.FDSet
}

// openFile creates the file, unless QEMU already has one from the current connection.
func (s *xenSaver) openFile(ctx context.Context) error {
	client, err := s.Monitor.Client(ctx)
	if err != nil {
		return err
	}
	if s.file != nil && s.file.client == client {
		return nil
	}
	s.closeFile(ctx)
	fd, err := unix.MemfdCreate("fermata-devices", unix.MFD_CLOEXEC)
	if err != nil {
		return os.NewSyscallError("memfd_create", err)
	}
	reader := os.NewFile(uintptr(fd), "device state")
	file, err := os.OpenFile(fmt.Sprintf("/proc/self/fd/%d", fd), os.O_WRONLY, 0)
	if err != nil {
		return errors.Join(err, reader.Close())
	}
	set, err := client.AddFD(ctx, file)
	if err != nil {
		return errors.Join(s.Monitor.Explain(ctx, err), file.Close(), reader.Close())
	}
	s.file = &saveFile{client: client, file: file, reader: reader, set: set}
	return nil
}

// closeFile closes the file. QEMU closes its own descriptor once nobody is connected to any of
// its monitors (monitor_fdsets_cleanup in monitor/fds.c).
func (s *xenSaver) closeFile(ctx context.Context) {
	if s.file == nil {
		return
	}
	if s.SharedMonitor {
		_ = s.file.client.RemoveFD(ctx, s.file.set) // the connection may have broken
	}
	_, _ = s.file.file.Close(), s.file.reader.Close() // its contents are no longer needed
	s.file = nil
}

// empty truncates the file for the next stream.
func (f *saveFile) empty() error {
	if err := f.file.Truncate(0); err != nil {
		return err
	}
	_, err := f.file.Seek(0, io.SeekStart) // QEMU's descriptor shares the file offset with ours (dup(2))
	return err
}

// buffers is memory for saves. It is allocated and touched before the guest is paused, so that
// page faults do not lengthen the pause.
type buffers struct {
	free   []byte // for the blocks and the stream of the next save
	stream int    // size of the longest stream so far, bytes
}

// firstStream is the space for the stream of a machine's first save.
const firstStream = 512 << 10

// ready prepares the memory for a save with this many bytes of blocks.
func (b *buffers) ready(blocks int) {
	b.free = make([]byte, blocks+max(firstStream, 2*b.stream))
	for i := 0; i < len(b.free); i += pageSize {
		b.free[i] = 1
	}
}

// take returns n bytes for the current save. Their content is undefined.
func (b *buffers) take(n int) []byte {
	if n > len(b.free) {
		return make([]byte, n)
	}
	taken := b.free[:n:n]
	b.free = b.free[n:]
	return taken
}
