package nodeagent

import (
	"bufio"
	"bytes"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"testing"

	"fermata/imageio/extent"
	"fermata/nodeagent/capture"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/guestport"
)

// toolbox plays the program in a guest that registers excluded memory.
type toolbox struct {
	t    *testing.T
	conn net.Conn
	r    *bufio.Reader
	n    int
}

func (b *rig) toolOf(i int) *toolbox {
	ours, theirs := net.Pipe()
	b.machines[i].tool <- theirs
	b.t.Cleanup(func() { ours.Close() })
	return &toolbox{t: b.t, conn: ours, r: guestport.NewReader(ours)}
}

func (tb *toolbox) ask(do guestport.Verb, ranges ...guestport.Range) (reply guestport.Reply) {
	tb.t.Helper()
	tb.n++
	id := fmt.Sprint(tb.n)
	if err := guestport.Write(tb.conn, guestport.Request{ID: id, Do: do, Ranges: ranges}); err != nil {
		tb.t.Fatal(err)
	}
	if err := guestport.Read(tb.r, &reply); err != nil || reply.ID != id {
		tb.t.Fatalf("reply to request %s: %+v, %v", id, reply, err)
	}
	return reply
}

// write writes to a guest's memory, as the guest would.
func (b *rig) write(i int, at int64, data []byte) {
	b.t.Helper()
	f, err := os.OpenFile(b.machines[i].Memory()[0].Path, os.O_RDWR, 0)
	if err != nil {
		b.t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.WriteAt(data, at); err != nil {
		b.t.Fatal(err)
	}
}

// memory returns the memory of guest i from an image.
func (b *rig) memory(image *api.NodeImage, i int) []byte {
	b.t.Helper()
	repo, err := b.agent.storage.Within(b.t.Context())
	if err != nil {
		b.t.Fatal(err)
	}
	rd, err := repo.NewReader(b.t.Context(), image.Packs)
	if err != nil {
		b.t.Fatal(err)
	}
	at := slices.IndexFunc(image.Guests[i].Objects, func(o *api.ImageObject) bool { return o.Kind == storage.KindMemory })
	ref, err := storage.RefOf(image.Guests[i].Objects[at])
	if err != nil {
		b.t.Fatal(err)
	}
	data, err := rd.ReadBytes(b.t.Context(), ref, 1<<30)
	if err != nil {
		b.t.Fatal(err)
	}
	return data
}

// TestExcludedMemory_IsInNoImage lets a guest register memory and withdraw it again, with and
// without memory for copies.
func TestExcludedMemory_IsInNoImage(t *testing.T) {
	for name, room := range map[string]int64{"copied": 1 << 30, "stored in the pause": 0} {
		t.Run(name, func(t *testing.T) {
			b := newRig(t, 2)
			b.agent.rounds.Budget = capture.NewBudget(room)
			const at = 0xe00000
			secret := bytes.Repeat([]byte("nobody may read this"), pageBytes/10)
			tool := b.toolOf(0)
			buffer := guestport.Range{Start: at, Bytes: 2 * pageBytes}
			given := guestport.Range{Start: givenAt, Bytes: 2 * pageBytes}
			for epoch, step := range []struct {
				do     guestport.Verb
				hidden bool
			}{{guestport.Hide, true}, {guestport.Status, true}, {guestport.Show, false}, {guestport.Hide, true}} {
				var ranges []guestport.Range
				want := []guestport.Range{given}
				if step.do != guestport.Status {
					ranges = append(ranges, buffer)
				}
				if step.hidden {
					want = append(want, buffer)
				}
				if r := tool.ask(step.do, ranges...); r.Error != "" || r.Since != 1 || len(r.Zeroed) != 0 || !slices.Equal(r.Ranges, want) {
					t.Fatalf("%s: %+v", step.do, r)
				}
				for _, where := range []int64{at, givenAt} {
					b.write(0, where, secret)
					b.write(1, where, secret)
				}
				image := b.checkpoint(uint64(epoch + 2))
				mine, other := b.memory(image, 0), b.memory(image, 1)
				if found := bytes.Contains(mine, secret[:20]); found == step.hidden {
					t.Errorf("after %s the image contains the secret: %t, want %t", step.do, found, !step.hidden)
				}
				if !bytes.Contains(other, secret[:20]) || bytes.Contains(other[givenAt:givenAt+2*pageBytes], secret[:20]) {
					t.Error("of the other guest, only the range in its specification must be missing from the image")
				}
				wantBytes := uint64(2 * pageBytes * len(want))
				if got := image.Reports[0].ExcludedBytes; got != wantBytes {
					t.Errorf("%d excluded bytes reported, want %d", got, wantBytes)
				}
				if n := len(image.Guests[0].ExcludedMemory); n == 1 != step.hidden {
					t.Errorf("the image lists %d registered ranges, want one only if memory is hidden (%t)", n, step.hidden)
				}
				b.allRun()
			}
			guests, err := b.agent.host.Journal.Guests()
			if err != nil || len(guests) != 2 || !slices.Equal(guests[0].ExcludedMemory, []extent.Extent{{Off: at, Len: 2 * pageBytes}}) {
				t.Errorf("journal: %+v, %v, want the registered range", guests, err)
			}
		})
	}
}

// TestExcludedMemory_NonsenseFromAGuest sends invalid requests. Each must be refused without
// changing the registered memory or closing the port.
func TestExcludedMemory_NonsenseFromAGuest(t *testing.T) {
	b := newRig(t, 1)
	tool := b.toolOf(0)
	page := guestport.Range{Start: 0xe00000, Bytes: pageBytes}
	if r := tool.ask(guestport.Hide, page); r.Error != "" {
		t.Fatal(r.Error)
	}
	before := tool.ask(guestport.Status)
	many := make([]guestport.Range, guestport.MaxRanges+1)
	for i := range many {
		many[i] = guestport.Range{Start: uint64(i) * 2 * pageBytes, Bytes: pageBytes}
	}
	for _, c := range []struct {
		do     guestport.Verb
		ranges []guestport.Range
	}{
		{"read", []guestport.Range{page}},
		{guestport.Hide, nil},
		{guestport.Status, []guestport.Range{page}},
		{guestport.Hide, []guestport.Range{{Start: 1, Bytes: pageBytes}}},
		{guestport.Hide, []guestport.Range{{Start: 0, Bytes: 0}}},
		{guestport.Hide, []guestport.Range{page, {Start: 1 << 50, Bytes: pageBytes}}}, // no memory
		{guestport.Hide, []guestport.Range{{Start: 1 << 63, Bytes: pageBytes}}},
		{guestport.Hide, []guestport.Range{{Start: 0, Bytes: ^uint64(0) &^ (pageBytes - 1)}}},
		{guestport.Hide, many[:guestport.MaxRanges]}, // one too many, together with the registered range
	} {
		if r := tool.ask(c.do, c.ranges...); r.Error == "" || !slices.Equal(r.Ranges, before.Ranges) {
			t.Errorf("%s with %d ranges: error %q, ranges %v; want an error and no change", c.do, len(c.ranges), r.Error, r.Ranges)
		}
	}
	if _, err := tool.conn.Write([]byte("no json\n")); err != nil {
		t.Fatal(err)
	}
	var reply guestport.Reply
	if err := guestport.Read(tool.r, &reply); err != nil || !strings.Contains(reply.Error, "JSON") {
		t.Errorf("reply to a line that is not JSON: %+v, %v", reply, err)
	}
	// The agent closes a connection whose line never ends, and serves the next one.
	go func() { _, _ = tool.conn.Write(bytes.Repeat([]byte("x"), 2*guestport.MaxLine)) }()
	if r := b.toolOf(0).ask(guestport.Status); !slices.Equal(r.Ranges, before.Ranges) {
		t.Errorf("status on the next connection: %+v, want ranges %v", r, before.Ranges)
	}
}
