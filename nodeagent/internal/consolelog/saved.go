package consolelog

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"google.golang.org/protobuf/proto"

	"fermata/internal/atomicfile"
	"fermata/protocol/api"
)

const (
	// savedBytes is how much of a console a checkpoint has at most.
	savedBytes = 4 << 20
	// MaxSavedBytes bounds an encoded api.SavedConsole.
	MaxSavedBytes = 2 * savedBytes
	// pieceCost exceeds what the encoding adds to a piece.
	pieceCost = 64
	// pageBytes is the unit in which old output is dropped, so that the pages of the previous checkpoint serve again.
	pageBytes = 4096

	placedName = "console.saved"
)

// Cut is the end of a log at the cut of a checkpoint.
type Cut struct {
	log    string
	epoch  uint64
	size   int64
	unsure bool // of size
}

// CutAt returns the present end of the log of the incarnation that began in an epoch. A guest that was restored
// without a machine has no log.
func CutAt(log string, epoch uint64) Cut {
	info, err := os.Stat(log)
	if err != nil {
		return Cut{log: log, epoch: epoch, unsure: !errors.Is(err, fs.ErrNotExist)}
	}
	return Cut{log: log, epoch: epoch, size: info.Size()}
}

// Save returns an encoded api.SavedConsole: the end of what Place has put into a directory, and of the log up to the
// cut. Output that cannot be read makes it incomplete, because the checkpoint matters more.
func (c Cut) Save(dir string) ([]byte, error) {
	own := &api.ConsoleChunk{SavedIn: c.epoch}
	earlier, err := Placed(dir)
	if c.size > 0 {
		err = errors.Join(err, c.read(own))
	}
	own.Incomplete = own.Incomplete || c.unsure || err != nil
	saved, err := proto.Marshal(&api.SavedConsole{Pieces: lastOf(append(earlier, own))})
	if err != nil {
		return nil, fmt.Errorf("encode the console: %w", err)
	}
	return saved, nil
}

// read fills a piece with the end of the log, as far as that has not been trimmed.
func (c Cut) read(piece *api.ConsoleChunk) error {
	piece.Offset = uint64(c.size)
	f, err := os.Open(c.log)
	if err != nil {
		return err
	}
	defer f.Close() // it was only read
	from := max(0, c.size-savedBytes) &^ (pageBytes - 1)
	data := make([]byte, c.size-from)
	n, at, err := ReadKept(f, data, from)
	if at < c.size {
		if at+int64(n) < c.size {
			return errors.Join(io.ErrUnexpectedEOF, err)
		}
		piece.Offset, piece.Data = uint64(at), data[:c.size-at]
	}
	piece.Incomplete, err = Incomplete(f)
	return err
}

// lastOf returns the end of a console, from where its output is whole, but not more than savedBytes.
func lastOf(pieces []*api.ConsoleChunk) []*api.ConsoleChunk {
	room := savedBytes
	for i, p := range slices.Backward(pieces) {
		if room -= len(p.Data) + pieceCost; room < 0 {
			dropped := min(len(p.Data), (-room+pageBytes-1)&^(pageBytes-1))
			p.Offset, p.Data = p.Offset+uint64(dropped), p.Data[dropped:]
		}
		if p.Offset > 0 {
			return pieces[i:]
		}
	}
	return pieces
}

// Place keeps what Save has returned in the directory of a restored guest. saved is empty if its checkpoint has none.
func Place(dir string, saved []byte) error {
	return atomicfile.Write(filepath.Join(dir, placedName), saved, atomicfile.Options{Sync: true})
}

// Placed returns the pieces that Place has kept. A guest that has booted has none.
func Placed(dir string) ([]*api.ConsoleChunk, error) {
	encoded, err := os.ReadFile(filepath.Join(dir, placedName))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	var saved api.SavedConsole
	if err == nil {
		err = proto.Unmarshal(encoded, &saved)
	}
	if err != nil {
		return nil, err
	}
	return saved.Pieces, nil
}
