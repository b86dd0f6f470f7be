// Command fermata-guest runs inside a guest. It asks the node's agent to exclude memory
// with secrets from checkpoints, and it reports when the guest has been restarted and this
// memory contains zeros. It must run as root, and the guest's specification must contain
// guest_tool: true, which gives the guest a port to the agent.
//
//	fermata-guest hide --pid PID --address ADDRESS --bytes N
//	fermata-guest hide --physical START+BYTES
//	fermata-guest show …
//	fermata-guest status
//	fermata-guest watch
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"fermata/protocol/guestport"
	"fermata/protocol/wait"
)

const usage = `usage: fermata-guest COMMAND [FLAGS]

Exclude secrets in this guest's memory from checkpoints, and detect restarts.

Commands:
  hide    exclude memory from every checkpoint that is taken after hide returns
  show    include excluded memory in checkpoints again
  status  print the excluded memory as JSON
  watch   print a line of JSON after each restart of the guest, until Ctrl-C

Memory for hide and show:
  --pid PID --address ADDRESS --bytes N
        whole pages of a process; first write to them and lock them (mlock);
        they must not be shared, and vm.compact_unevictable_allowed must be 0
  --physical START+BYTES
        guest-physical memory; may be repeated

Other flags:
  --timeout DURATION  how long to wait for the host (default 10s)
  --every DURATION    how often watch asks the host (default 1s)

Example:
  fermata-guest hide --physical 0x20000000+65536

Exit status: 0 success, 1 failure, 2 wrong usage.
`

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	os.Exit(run(ctx, os.Args[1:], openPort, os.Stdout, os.Stderr))
}

// options holds the parsed command line.
type options struct {
	command  string
	pid      int
	address  uint64
	bytes    uint64
	physical ranges
	timeout  time.Duration
	every    time.Duration
}

// ranges is the value of the flag --physical, which may be repeated.
type ranges []guestport.Range

func (r *ranges) String() string { return fmt.Sprint(*r) }

// Set adds a range of the form START+BYTES.
func (r *ranges) Set(text string) error {
	start, length, ok := strings.Cut(text, "+")
	s, err := strconv.ParseUint(start, 0, 64)
	n, lengthErr := strconv.ParseUint(length, 0, 64)
	if !ok || err != nil || lengthErr != nil {
		return errors.New("want START+BYTES, such as 0x20000000+65536")
	}
	*r = append(*r, guestport.Range{Start: s, Bytes: n})
	return nil
}

func parse(args []string, stderr io.Writer) (o options, err error) {
	if len(args) == 0 {
		return o, errors.New("the command is missing")
	}
	o.command = args[0]
	f := flag.NewFlagSet(o.command, flag.ContinueOnError)
	f.SetOutput(stderr)
	f.Usage = func() { fmt.Fprint(stderr, usage) }
	f.IntVar(&o.pid, "pid", 0, "")
	f.Uint64Var(&o.address, "address", 0, "")
	f.Uint64Var(&o.bytes, "bytes", 0, "")
	f.Var(&o.physical, "physical", "")
	f.DurationVar(&o.timeout, "timeout", 10*time.Second, "")
	f.DurationVar(&o.every, "every", time.Second, "")
	if err := f.Parse(args[1:]); err != nil {
		return o, err
	}
	memory := o.pid != 0 || len(o.physical) > 0
	switch {
	case f.NArg() > 0:
		return o, fmt.Errorf("unexpected argument %q", f.Arg(0))
	case o.timeout <= 0 || o.every <= 0:
		return o, errors.New("--timeout and --every must be positive")
	case o.command == "hide" || o.command == "show":
		if !memory || o.pid != 0 && (o.bytes == 0 || len(o.physical) > 0) {
			return o, errors.New("give --pid, --address and --bytes, or --physical")
		}
	case o.command != "status" && o.command != "watch":
		return o, fmt.Errorf("unknown command %q", o.command)
	case memory:
		return o, fmt.Errorf("%s does not take --pid or --physical", o.command)
	}
	return o, nil
}

// run executes the command line and returns the exit status. open opens the port to the host.
func run(ctx context.Context, args []string, open func(context.Context) (port, error), stdout, stderr io.Writer) int {
	if len(args) == 1 && slices.Contains([]string{"help", "-h", "--help"}, args[0]) {
		fmt.Fprint(stdout, usage)
		return 0
	}
	o, err := parse(args, stderr)
	if errors.Is(err, flag.ErrHelp) {
		return 0
	}
	if err != nil {
		fmt.Fprintf(stderr, "fermata-guest: %v\n%s", err, usage)
		return 2
	}
	c := &client{open: open, timeout: o.timeout}
	switch o.command {
	case "watch":
		err = watch(ctx, c, o.every, stdout)
	default:
		err = change(ctx, c, o, stdout)
	}
	if err != nil {
		fmt.Fprintf(stderr, "fermata-guest: %s: %v\n", o.command, err)
		return 1
	}
	return 0
}

// maxMoves limits how often change tries again because the kernel moved the memory.
const maxMoves = 5

// change executes hide, show and status.
func change(ctx context.Context, c *client, o options, stdout io.Writer) error {
	req := guestport.Request{Do: guestport.Verb(o.command), Ranges: o.physical}
	for range maxMoves {
		if o.pid != 0 {
			var err error
			if req.Ranges, err = physical(o.pid, o.address, o.bytes); err != nil {
				return err
			}
		}
		reply, err := c.ask(ctx, req)
		if err != nil {
			return err
		}
		if o.pid != 0 && req.Do == guestport.Hide {
			// The kernel may have moved the memory since we looked up its address.
			now, err := physical(o.pid, o.address, o.bytes)
			if err != nil {
				return err
			}
			if !slices.Equal(now, req.Ranges) {
				continue
			}
		}
		return print(stdout, reply)
	}
	return errors.New("the kernel keeps moving the memory: lock it, and set vm.compact_unevictable_allowed to 0")
}

// watch prints the excluded memory each time the guest has been restarted. It ignores a host
// that does not answer, because a restart may be in progress.
func watch(ctx context.Context, c *client, every time.Duration, stdout io.Writer) error {
	first, err := c.ask(ctx, guestport.Request{Do: guestport.Status})
	if err != nil {
		return err
	}
	since := first.Since
	for wait.For(ctx, every) == nil {
		reply, err := c.ask(ctx, guestport.Request{Do: guestport.Status})
		if err != nil || reply.Since == since {
			continue
		}
		since = reply.Since
		if err := print(stdout, reply); err != nil {
			return err
		}
	}
	return nil
}

func print(w io.Writer, reply guestport.Reply) error {
	reply.ID = ""
	b, err := json.Marshal(reply)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(w, "%s\n", b)
	return err
}
