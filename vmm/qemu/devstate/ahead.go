package devstate

import (
	"bytes"
	"context"
	"fmt"
	"slices"

	"fermata/vmm"
	"fermata/vmm/qemu/ramblock"
	"fermata/vmm/qmp"
)

// Captured returns the device state of an instant that has passed. The guest may run. It must be called before the
// next Ready, and not at the same time as a method of its Saver.
type Captured func(ctx context.Context) ([]byte, error)

// ahead is what a xenSaver has read before the pause, so that it need not list the RAM blocks there:
//
//   - Constant blocks are read before the pause, and compared afterwards.
//   - Resizable blocks are read before and during the pause. If they are equal, their sizes are those of the list.
//   - All others are read during the pause.
//
// A second list after the pause shows whether a block has come or gone.
type ahead struct {
	file   *saveFile
	blocks []aheadBlock
}

type aheadBlock struct {
	ramblock.Block
	data   []byte
	before []byte // of a resizable block
}

// Ahead implements Saver.
func (s *xenSaver) Ahead(ctx context.Context) (*qmp.Call, error) {
	s.ahead = nil
	if s.blocks == nil || s.file == nil { // nobody called Ready
		return nil, nil
	}
	a := &ahead{file: s.file}
	listed, err := s.list(ctx)
	if err != nil {
		return nil, err
	}
	var total uint64
	for _, b := range listed {
		if b.IsIn(s.Memory) {
			continue
		}
		if total += b.Used; total > maxBlockBytes {
			return nil, errTooMuchFirmware
		}
		block := aheadBlock{Block: b, data: s.memory.take(int(b.Used))}
		if b.Resizable() {
			block.before = make([]byte, b.Used)
			err = s.blocks.Read(b, block.before)
		} else if b.Constant() {
			err = s.blocks.Read(b, block.data)
		}
		if err != nil {
			return nil, err
		}
		a.blocks = append(a.blocks, block)
	}
	again, err := s.list(ctx)
	if err != nil {
		return nil, err
	}
	if slices.Equal(listed, again) { // otherwise the guest is booting, and we may have read tables of another size
		s.ahead = a
	}
	return s.saveCall(), s.file.empty()
}

// list returns the blocks with their present sizes and their addresses. It fails if they are not those of the map.
func (s *xenSaver) list(ctx context.Context) ([]ramblock.Block, error) {
	now, err := ramblock.List(ctx, s.Monitor)
	if err != nil {
		return nil, err
	}
	if s.blocks == nil {
		return nil, vmm.ErrDetached
	}
	if err := s.blocks.Check(now); err != nil {
		return nil, err
	}
	placed := slices.Clone(s.blocks.Blocks())
	for i := range placed {
		placed[i].Used = now[i].Used
	}
	return placed, nil
}

// Capture implements Saver.
func (s *xenSaver) Capture(ctx context.Context) (Captured, error) {
	if err := s.openFile(ctx); err != nil {
		return nil, err
	}
	a := s.ahead
	s.ahead = nil
	if a == nil || a.file != s.file {
		state, err := s.captureListed(ctx)
		return func(context.Context) ([]byte, error) { return state.checkAndEncode() }, err
	}
	var videoErr error
	err := s.Monitor.OnCue(ctx, s.saveCall(), func() { videoErr = s.read(a, ramblock.Block.Video) })
	if err == nil {
		err = videoErr
	}
	if err == nil { // after the save, which may write to memory
		err = s.read(a, func(b ramblock.Block) bool { return !b.Video() && (b.Resizable() || !b.Constant()) })
	}
	if err != nil {
		return nil, err
	}
	state := deviceState{method: methodXen}
	if state.blocks, err = s.blocksOf(ctx, a); err != nil {
		return nil, err
	}
	if state.stream, err = s.readStream(); err != nil {
		return nil, err
	}
	return func(ctx context.Context) ([]byte, error) {
		if err := s.confirm(ctx, a); err != nil {
			return nil, err
		}
		return state.checkAndEncode()
	}, nil
}

// read reads the selected blocks.
func (s *xenSaver) read(a *ahead, selected func(ramblock.Block) bool) error {
	for _, b := range a.blocks {
		if !selected(b.Block) {
			continue
		}
		if err := s.blocks.ReadQuickly(b.Block, b.data); err != nil {
			return err
		}
	}
	return nil
}

// blocksOf returns the blocks that were read. If QEMU has replaced its tables since Ahead, it reads all of them again.
func (s *xenSaver) blocksOf(ctx context.Context, a *ahead) (blocks []blockBytes, err error) {
	for _, b := range a.blocks {
		if b.Resizable() && !bytes.Equal(b.before, b.data) {
			now, err := ramblock.List(ctx, s.Monitor)
			if err != nil {
				return nil, err
			}
			return s.readBlocks(now)
		}
		blocks = append(blocks, blockBytes{b.Name, b.data})
	}
	return blocks, nil
}

// confirm checks after the pause what Capture has assumed.
func (s *xenSaver) confirm(ctx context.Context, a *ahead) error {
	if _, err := s.list(ctx); err != nil {
		return err
	}
	for _, b := range a.blocks {
		if !b.Constant() || b.Resizable() {
			continue
		}
		now := make([]byte, len(b.data))
		if err := s.blocks.Read(b.Block, now); err != nil {
			return err
		}
		if !bytes.Equal(now, b.data) {
			return fmt.Errorf("read-only memory block %s has changed during the checkpoint", b.Name)
		}
	}
	return nil
}

// Ahead does nothing, because a migration takes many commands.
func (migrationSaver) Ahead(context.Context) (*qmp.Call, error) { return nil, nil }

// Capture implements Saver. It leaves nothing for later.
func (m migrationSaver) Capture(ctx context.Context) (Captured, error) {
	record, err := m.Save(ctx)
	return func(context.Context) ([]byte, error) { return record, nil }, err
}
