// Command access compares fermata cp and exec with OpenSSH's scp and ssh.
//
// Fermata's guests run in a lab of two nodes, so data passes the coordinator, an agent, a gateway and the switch. As
// many plain QEMUs run the same image on the same virtual machine, and are reached through QEMU's own user
// networking. It is the cloud image with a short script for init, and the processors are emulated.
//
// Both clients use the same cipher and key exchange. The times include the start of the client and the login. Copies
// are of random data, between file systems in memory, and are compared with the original.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"strconv"

	"fermata/experiments/labrun"
	"fermata/experiments/result"
)

const name = "access" // also of the cluster

func main() { os.Exit(result.Main(name, run)) }

type options struct {
	n, guests, fileMiB int
	quick, json        bool
	guestDir, scratch  string
}

func parseOptions(args []string, complaints io.Writer) (o options, err error) {
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(complaints)
	fs.BoolVar(&o.quick, "quick", false, "use one guest, once: shows that the experiment works, but measures little")
	fs.IntVar(&o.n, "n", 3, "number of measurements of each kind")
	fs.IntVar(&o.guests, "guests", 8, "number of guests that run the command")
	fs.IntVar(&o.fileMiB, "file", 8, "size of the file, in `MiB`")
	fs.StringVar(&o.guestDir, "guest-dir", "build/guest", "`directory` with the guests' images")
	fs.StringVar(&o.scratch, "dir", "/dev/shm", "`directory` for all files")
	o.json, err = result.ParseFlags(fs, args, func() error {
		if o.quick {
			o.n, o.guests, o.fileMiB = 1, 1, 2
		}
		if o.n < 1 || o.guests < 1 || o.fileMiB < 1 || o.fileMiB > memoryMiB/8 {
			return fmt.Errorf("-n, -guests and -file must be at least 1, and -file at most %d", memoryMiB/8)
		}
		return nil
	})
	return o, err
}

// row holds the times of one task.
type row struct {
	Task     string        `json:"task"`
	FermataS result.Sample `json:"fermata_s"`
	OpenSSHS result.Sample `json:"openssh_s"`
}

func (r row) slowdown() float64 { return r.FermataS.Median() / r.OpenSSHS.Median() }

func run(ctx context.Context, args []string, stdout, stderr io.Writer) (err error) {
	o, err := parseOptions(args, stderr)
	if err != nil {
		return err
	}
	doc, err := labrun.Begin[row](ctx, name, o.guestDir, "ssh", "scp", "qemu-img", "debugfs")
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp(o.scratch, "fermata-plain-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	if doc.Rows, err = measure(ctx, o, dir, result.Notes(stderr)); err != nil {
		return err
	}
	in, out, exec := doc.Rows[0], doc.Rows[1], doc.Rows[2]
	doc.Goals = []result.Goal{
		result.AtLeast("speed of cp into a guest, over that of scp", 0.7, 1/in.slowdown()),
		result.AtLeast("speed of cp out of a guest, over that of scp", 0.7, 1/out.slowdown()),
		result.AtMost("time of exec, over that of ssh in parallel", 1.5, exec.slowdown()),
	}
	return doc.Print(stdout, o.json, columns)
}

var columns = []result.Column[row]{
	{Name: "TASK", Cell: func(r row) string { return r.Task }},
	{Name: "FERMATA s", Cell: func(r row) string { return r.FermataS.String() }},
	{Name: "OPENSSH s", Cell: func(r row) string { return r.OpenSSHS.String() }},
	{Name: "N", Cell: func(r row) string { return strconv.Itoa(len(r.FermataS)) }},
}
