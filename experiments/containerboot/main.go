// Command containerboot measures how soon a container's program prints its first line, and how much of its image a
// checkpoint stores as references.
//
// Each time runs from the start of "fermata up" until that line is in the node's log of the console. The container is
// Debian with Open MPI, and is in the cache. Its peers boot in turns with it: the same kernel and parameters with only
// BusyBox, without disks or network; and a cloud image that is trimmed to boot quickly, whose user data prints it.
//
// For the references, a new container reads all files of its image. The memory that its first checkpoint reports as
// equal to the image is then divided by the guest's page cache, without the files that are only in memory.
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

const name = "containerboot"

func main() { os.Exit(result.Main(name, run)) }

type options struct {
	n, cloudN         int
	json              bool
	guestDir, scratch string
}

func parseOptions(args []string, complaints io.Writer) (o options, err error) {
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(complaints)
	quick := fs.Bool("quick", false, "one turn, without the cloud image: shows that the experiment works")
	fs.IntVar(&o.n, "n", 7, "number of turns")
	fs.IntVar(&o.cloudN, "cloud-n", 3, "in how many of them the cloud image boots, and references are counted")
	fs.StringVar(&o.guestDir, "guest-dir", "build/guest", "`directory` with the guests' kernel")
	fs.StringVar(&o.scratch, "dir", "/var/tmp", "`directory` for the lab")
	o.json, err = result.ParseFlags(fs, args, func() error {
		if o.n < 1 || o.cloudN < 0 || o.cloudN > o.n {
			return errors.New("want -n of 1 or more, and -cloud-n from 0 to that")
		}
		return nil
	})
	if *quick {
		o.n, o.cloudN = 1, 0
	}
	return o, err
}

// row holds the measurements. Each ratio is of the two boots in one turn.
type row struct {
	ContainerS result.Sample `json:"container_s"`
	BusyBoxS   result.Sample `json:"busybox_s"`
	CloudS     result.Sample `json:"cloud_s,omitempty"`
	ToBusyBox  result.Sample `json:"ratio_to_busybox"`
	ToCloud    result.Sample `json:"ratio_to_cloud,omitempty"`
	CachedMiB  result.Sample `json:"cached_mib"`
	Referred   result.Sample `json:"referred_percent"`
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) (err error) {
	o, err := parseOptions(args, stderr)
	if err != nil {
		return err
	}
	doc, err := labrun.Begin[row](ctx, name, o.guestDir, "busybox")
	if err != nil {
		return err
	}
	lab, err := labrun.NewScratch(ctx, o.scratch, "boot", 1)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lab.End()) }()
	t := trial{Lab: lab.Lab, note: result.Notes(stderr)}
	if err := t.prepare(ctx, o); err != nil {
		return err
	}
	var r row
	for turn := range o.n {
		if err := t.turn(ctx, &r, turn < o.cloudN, turn < max(o.cloudN, 1)); err != nil {
			return fmt.Errorf("turn %d: %w", turn+1, err)
		}
	}
	doc.Rows, doc.Goals = []row{r}, []result.Goal{
		result.AtMost("container over BusyBox", 1.5, r.ToBusyBox.Median()),
		result.AtLeast("cached pages that are references, %", 90, r.Referred.Median()),
	}
	if o.cloudN > 0 {
		doc.Goals = append(doc.Goals, result.AtMost("container over cloud image", 0.2, r.ToCloud.Median()))
	}
	return doc.Print(stdout, o.json, columns)
}

var columns = []result.Column[row]{
	{Name: "CONTAINER s", Cell: func(r row) string { return r.ContainerS.String() }},
	{Name: "BUSYBOX s", Cell: func(r row) string { return r.BusyBoxS.String() }},
	{Name: "RATIO", Cell: func(r row) string { return r.ToBusyBox.String() }},
	{Name: "N", Cell: func(r row) string { return strconv.Itoa(len(r.ToBusyBox)) }},
	{Name: "CLOUD s", Cell: func(r row) string { return r.CloudS.String() }},
	{Name: "RATIO", Cell: func(r row) string { return r.ToCloud.String() }},
	{Name: "CACHED MiB", Cell: func(r row) string { return r.CachedMiB.String() }},
	{Name: "REFERRED %", Cell: func(r row) string { return r.Referred.String() }},
}
