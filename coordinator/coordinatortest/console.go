package coordinatortest

import (
	"bytes"
	"cmp"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

const (
	consoleChannel = "console.out"
	maxSavedBytes  = 1 << 20
)

// Consoles says how an agent treats the consoles of its guests.
type Consoles struct {
	Silent     bool // an incarnation does not begin with the line "guest GUEST on NODE"
	Older      bool // it neither saves nor sends an api.SavedConsole
	SavedBytes int  // if set, a checkpoint has only so much of the end of a console
}

// console is that of one incarnation. The agent's mu guards it.
type console struct {
	epoch   uint64
	printed []byte
	saved   api.SavedConsole
}

// SetConsoles changes how the agent treats consoles from now on.
func (a *Agent) SetConsoles(c Consoles) { a.consoles.Store(&c) }

func (a *Agent) treats() *Consoles { return cmp.Or(a.consoles.Load(), &Consoles{}) }

func (a *Agent) newConsole(guest string, epoch uint64) *console {
	if a.treats().Silent {
		return &console{epoch: epoch}
	}
	return &console{epoch: epoch, printed: []byte("guest " + guest + " on " + a.cfg.Name + "\n")}
}

// Print lets a guest print a text.
func (a *Agent) Print(cluster, guest, text string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	c := a.clusters[cluster].guests[guest].console
	c.printed = append(c.printed, text...)
}

// saveConsole returns what a checkpoint has of a guest's console, or nil.
func (a *Agent) saveConsole(g *guest) []byte {
	if g.spec.GetJob() == nil || a.treats().Older {
		return nil
	}
	own := &api.ConsoleChunk{SavedIn: g.console.epoch, Data: g.console.printed}
	pieces := append(slices.Clone(g.console.saved.Pieces), own)
	if kept := a.treats().SavedBytes; kept > 0 {
		pieces = lastBytes(pieces, kept)
	}
	saved, _ := proto.Marshal(&api.SavedConsole{Pieces: pieces}) // it has no strings
	return saved
}

func lastBytes(pieces []*api.ConsoleChunk, room int) []*api.ConsoleChunk {
	for i, p := range slices.Backward(pieces) {
		if room -= len(p.Data); room < 0 {
			pieces[i] = &api.ConsoleChunk{SavedIn: p.SavedIn, Offset: p.Offset + uint64(-room), Data: p.Data[-room:]}
			return pieces[i:]
		}
	}
	return pieces
}

// ReadConsole implements api.NodeServer. It sends each line in a chunk of its own.
func (a *Agent) ReadConsole(req *api.ConsoleRequest, stream grpc.ServerStreamingServer[api.ConsoleChunk]) error {
	c, older := a.consoleOf(req), a.treats().Older
	if c == nil || !older && req.GetEpoch() != 0 && req.GetEpoch() != c.epoch {
		return fault.New(fault.NotFound, "node %s has no such console of guest %s", a.cfg.Name, req.GetGuest())
	}
	if req.GetSaved() && !older {
		for _, piece := range c.saved.Pieces {
			if err := sendLines(stream, piece); err != nil {
				return err
			}
		}
		return nil
	}
	offset := req.GetOffset()
	return wait.Until(stream.Context(), 10*time.Millisecond, func() (bool, error) {
		last := !req.GetFollow() || a.consoleOf(req) != c
		a.mu.Lock()
		rest := &api.ConsoleChunk{Offset: offset, Data: c.printed[min(offset, uint64(len(c.printed))):]}
		a.mu.Unlock()
		if offset += uint64(len(rest.Data)); len(rest.Data) == 0 {
			return last, nil
		}
		return last, sendLines(stream, rest)
	})
}

func (a *Agent) consoleOf(req *api.ConsoleRequest) *console {
	a.mu.Lock()
	defer a.mu.Unlock()
	if c := a.clusters[req.GetCluster()]; c != nil && c.guests[req.GetGuest()] != nil {
		return c.guests[req.GetGuest()].console
	}
	return nil
}

func sendLines(stream grpc.ServerStreamingServer[api.ConsoleChunk], piece *api.ConsoleChunk) error {
	if len(piece.Data) == 0 {
		return stream.Send(piece)
	}
	offset := piece.Offset
	for line := range bytes.Lines(piece.Data) {
		for part := range slices.Chunk(line, 64<<10) {
			if err := stream.Send(&api.ConsoleChunk{Data: part, Offset: offset, SavedIn: piece.SavedIn}); err != nil {
				return err
			}
			offset += uint64(len(part))
		}
	}
	return nil
}
