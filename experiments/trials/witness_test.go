package trials

import (
	"cmp"
	"context"
	"fmt"
	"net/rpc"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/guests/quick"
	"fermata/experiments/labrun"
	"fermata/experiments/trials/internal/witness"
	"fermata/protocol/client"
	"fermata/protocol/mustrun"
)

// witnessNodes has the node of each guest of bringWitnesses.
var witnessNodes = map[string]string{"g1": "n1", "g2": "n1", "g3": "n2"}

// stage is a cluster of witnesses.
type stage struct {
	lab      *labrun.Lab
	operator *client.Client
	cluster  string
}

// bringWitnesses boots three guests that serve a witness. Each has the empty disks "first" and "second".
func (r *rig) bringWitnesses() stage {
	r.Helper()
	dir := filepath.Join(r.Dir, "images")
	r.check(quick.Build(r.Context(), mustrun.GuestDir(r), dir, quick.Image{
		Name: "witness", MPI: true, // for the guest agent
		Programs: []quick.Program{{Name: "witness", Package: "fermata/experiments/trials/internal/witness/pid1"}},
	}))
	spec := fmt.Appendf(nil, `name: %s
networks: [{name: lan, gateway: true}]
defaults: {accel: tcg, memory: 192MiB, guest_agent: true, kernel: %[2]s/vmlinuz, initrd: %[2]s/witness.img}
guests:
`, r.cluster, dir)
	for i := range len(witnessNodes) {
		name := guests.Name(i + 1)
		spec = fmt.Appendf(spec, `  - name: %s
    node: %s
    cmdline: %s ipv6.disable=1 rdinit=/bin/witness -- 10.77.0.%d
    nics: [{network: lan}]
    disks: [{name: first, size: 1MiB}, {name: second, size: 1MiB}]
`, name, witnessNodes[name], guests.Console, 10+i)
	}
	path := filepath.Join(r.Dir, "cluster.yaml")
	r.check(os.WriteFile(path, spec, 0o644))
	r.must(nil, "cluster", "create", "-f", path)
	r.must(nil, "cluster", "start", r.cluster)
	operator, err := client.Dial(r.Context(), client.Lab(r.Dir))
	r.check(err)
	r.Cleanup(func() { r.check(operator.Close()) })
	st := stage{r.Lab, operator, r.cluster}
	for name := range witnessNodes {
		o := informant{stage: st, t: r.T, name: name}
		o.connect()
		r.check(o.calls.Close())
	}
	return st
}

// informant calls the witness of one guest. A call that fails ends the test.
type informant struct {
	stage
	t    *testing.T
	name string

	calls *rpc.Client
	first sight // at the last connect
}

// sight is a guest's state at some instant between two readings of the host's clock.
type sight struct {
	witness.State
	asked, answered time.Time
}

// connect waits until the guest has booted. The connection lasts until the test or that boot ends.
func (o *informant) connect() {
	o.t.Helper()
	var last error
	err := labrun.Poll(o.t.Context(), bootBudget, "the witness of "+o.name, func() (bool, error) {
		ctx, cancel := context.WithTimeout(o.t.Context(), 2*time.Second) // or TCP backs off for longer than a boot
		defer cancel()
		conn, err := o.operator.DialGuest(ctx, o.cluster, o.name, witness.Port)
		if last = err; err == nil {
			calls := rpc.NewClient(conn)
			o.calls = calls
			o.t.Cleanup(func() { _ = calls.Close() }) // the guest may be gone
		}
		return err == nil, nil
	})
	if err != nil {
		console, _ := o.lab.Console(o.t.Context(), o.cluster, o.name, 0) // only to explain the failure
		o.t.Fatalf("%v: %v\n%s", err, last, console)
	}
	begin[witness.None](o, "Forget", witness.None{})()
	o.first = o.look()
}

// begin calls a method of the witness, and returns a function that waits for its result.
func begin[Result, Argument any](o *informant, method string, argument Argument) func() Result {
	var result Result
	call := o.calls.Go("Witness."+method, argument, &result, nil)
	return func() Result {
		o.t.Helper()
		select {
		case <-call.Done:
			if call.Error != nil {
				o.t.Fatalf("%s in %s: %v", method, o.name, call.Error)
			}
		case <-time.After(stepBudget):
			o.t.Fatalf("%s in %s: no answer within %s", method, o.name, stepBudget)
		}
		return result
	}
}

func (o *informant) look() sight {
	o.t.Helper()
	asked := time.Now()
	state := begin[witness.State](o, "Look", witness.None{})()
	return sight{state, asked, time.Now()}
}

// send sends count more datagrams of a flow.
func (o *informant) send(f *witness.Flow, count int) {
	o.t.Helper()
	f.Count = count
	begin[witness.None](o, "Send", *f)()
	f.First += count
}

func (o *informant) received(f *witness.Flow) []witness.Arrival {
	o.t.Helper()
	return begin[[]witness.Arrival](o, "Received", f.ID)()
}

// await returns the arrivals of a flow as soon as one of them has at least this number.
func (o *informant) await(f *witness.Flow, number int) (got []witness.Arrival) {
	o.t.Helper()
	what := fmt.Sprintf("datagram %d from %v at %s", number, f.From.IP, o.name)
	if err := labrun.Poll(o.t.Context(), stepBudget, what, func() (there bool, _ error) {
		got = o.received(f)
		for _, a := range got {
			there = there || a.Number >= number
		}
		return there, nil
	}); err != nil {
		o.t.Fatalf("%v; it has %s", err, numbersOf(got))
	}
	return got
}

// numbersOf returns a text such as "0-4 6 6 7* 8-9". Each star is a flipped bit.
func numbersOf(arrivals []witness.Arrival) string {
	var words []string
	for len(arrivals) > 0 {
		first, run := arrivals[0], 1
		for run < len(arrivals) && arrivals[run].Number == first.Number+run && first.Flipped+arrivals[run].Flipped == 0 {
			run++
		}
		words = append(words, span(first.Number, first.Number+run-1)+strings.Repeat("*", first.Flipped))
		arrivals = arrivals[run:]
	}
	return strings.Join(words, " ")
}

func span(first, last int) string {
	if first == last {
		return fmt.Sprint(first)
	}
	return fmt.Sprint(first, "-", last)
}

// beginIO begins disk requests, and returns a function that waits for their answers.
func (o *informant) beginIO(requests ...[]witness.Request) func() []witness.Answer {
	return begin[[]witness.Answer](o, "Do", slices.Concat(requests...))
}

// io makes disk requests, and returns outcomeOf them.
func (o *informant) io(requests ...[]witness.Request) string {
	o.t.Helper()
	return outcomeOf(o.beginIO(requests...)())
}

// wantIO makes disk requests, which must have this outcome.
func (o *informant) wantIO(want string, requests ...[]witness.Request) {
	o.t.Helper()
	if got := o.io(requests...); got != want {
		o.t.Errorf("the disks of %s answer %q, want %q", o.name, got, want)
	}
}

// outcomeOf has a character for each answer: the letter that fills the block, "." for zeros or a flush, "~" for a block
// whose sectors differ, and "!" for EIO.
func outcomeOf(answers []witness.Answer) string {
	var text []byte
	for _, a := range answers {
		switch {
		case a.Failed:
			text = append(text, '!')
		case slices.Min(a.Fills[:]) != slices.Max(a.Fills[:]):
			text = append(text, '~')
		default:
			text = append(text, cmp.Or(a.Fills[0], '.'))
		}
	}
	return string(text)
}

// testDisk is a disk of bringWitnesses.
type testDisk int

const (
	firstDisk testDisk = iota
	secondDisk
)

// writes fills a block with each letter.
func (d testDisk) writes(first int, letters string) (all []witness.Request) {
	for i, fill := range []byte(letters) {
		all = append(all, witness.Request{Verb: witness.Write, Disk: int(d), Block: first + i, Fill: fill})
	}
	return all
}

func (d testDisk) reads(first, count int) (all []witness.Request) {
	for i := range count {
		all = append(all, witness.Request{Verb: witness.Read, Disk: int(d), Block: first + i})
	}
	return all
}

func (d testDisk) flush() []witness.Request {
	return []witness.Request{{Verb: witness.Flush, Disk: int(d)}}
}
