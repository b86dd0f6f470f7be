// Command conversion compares "fermata container pull" with "tar -xzf" of the same layers, in turns.
//
// The images are OCI layouts with layers in gzip. The first has seven layers. Its files have the sizes of those in a
// Debian's /usr, and each layer removes one in fifty of the layer below. The others have one layer with many small
// files, and the last has too many. Both programs read from the page cache, and begin when the file system has nothing
// left to write.
//
// The size of a result is divided by the image's data, attributes and names, without those of
// their directories. Empty files with short names miss that goal, because EROFS needs 44 bytes for each.
//
// pull verifies each layer, and makes its result durable. tar does neither, so the time of "sync -f" after it is shown
// too. The goal is against tar alone.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"fermata/experiments/labrun"
	"fermata/experiments/result"
)

const (
	name = "conversion"
	mib  = 1 << 20
)

func main() { os.Exit(result.Main(name, run)) }

type options struct {
	n, sizeMiB       int
	files, beyond    int
	only             string
	json             bool
	fermata, scratch string
}

func parseOptions(args []string, complaints io.Writer) (o options, err error) {
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(complaints)
	quick := fs.Bool("quick", false, "convert small images twice: shows that the experiment works, but measures nothing")
	fs.IntVar(&o.n, "n", 3, "number of turns")
	fs.IntVar(&o.sizeMiB, "size", 5120, "`MiB` in the files of Debian's image")
	fs.IntVar(&o.files, "files", 500_000, "`number` of files in the other images")
	fs.IntVar(&o.beyond, "beyond", 2_100_000, "`number` of files in the image that must be refused; 0 leaves it out")
	fs.StringVar(&o.only, "only", "", "measure only the images with this `text` in their names")
	fs.StringVar(&o.fermata, "fermata", "", "fermata `binary`; by default, it is built from this tree")
	fs.StringVar(&o.scratch, "dir", "/var/tmp", "`directory` for all files, on a disk with three times the size free")
	o.json, err = result.ParseFlags(fs, args, func() error {
		if o.n < 1 || o.sizeMiB < 1 || o.files < 1 {
			return errors.New("want -n, -size and -files of 1 or more")
		}
		return nil
	})
	if *quick {
		o.n, o.sizeMiB, o.files, o.beyond = 2, 8, 100, 0
	}
	return o, err
}

// row holds the measurements of one image. Each sample has one value for each turn.
type row struct {
	Image     string  `json:"image"`
	SizeMiB   float64 `json:"size_mib"`   // of data, names and attributes
	StoredMiB int64   `json:"stored_mib"` // of the compressed layers
	ResultMiB float64 `json:"result_mib"`
	Files     int64   `json:"files"` // regular ones in the result

	PullS     result.Sample `json:"pull_s"`
	TarS      result.Sample `json:"tar_s,omitempty"`
	SyncedS   result.Sample `json:"tar_and_sync_s,omitempty"`
	Ratio     result.Sample `json:"ratio,omitempty"` // of pull to tar alone
	MemoryMiB result.Sample `json:"peak_rss_mib"`
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) (err error) {
	o, err := parseOptions(args, stderr)
	if err != nil {
		return err
	}
	doc, err := result.New[row](ctx, name)
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp(o.scratch, "fermata-conversion-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	if o.fermata == "" {
		o.fermata = filepath.Join(dir, "fermata")
		if err := labrun.Build(ctx, o.fermata); err != nil {
			return err
		}
	}
	for _, s := range shapes(o) {
		if !strings.Contains(s.name, o.only) {
			continue
		}
		r, err := measure(ctx, o, s, dir, result.Notes(stderr))
		if err != nil {
			return fmt.Errorf("%s: %w", s.name, err)
		}
		doc.Rows = append(doc.Rows, r)
		doc.Goals = append(doc.Goals, result.AtMost(s.name+": most memory of pull, MiB", 256, slices.Max(r.MemoryMiB)))
		if !s.refused {
			doc.Goals = append(doc.Goals, result.AtMost(s.name+": pull over tar without sync", 2, r.Ratio.Median()),
				result.AtMost(s.name+": result over data and names", 2, r.ResultMiB/r.SizeMiB))
		}
	}
	return doc.Print(stdout, o.json, columns)
}

var columns = []result.Column[row]{
	{Name: "IMAGE", Cell: func(r row) string { return r.Image }},
	{Name: "MiB", Cell: func(r row) string { return fmt.Sprintf("%.1f", r.SizeMiB) }},
	{Name: "STORED", Cell: func(r row) string { return fmt.Sprint(r.StoredMiB) }},
	{Name: "RESULT", Cell: func(r row) string { return fmt.Sprintf("%.1f", r.ResultMiB) }},
	{Name: "FILES", Cell: func(r row) string { return fmt.Sprint(r.Files) }},
	{Name: "PULL s", Cell: func(r row) string { return r.PullS.String() }},
	{Name: "TAR s", Cell: func(r row) string { return r.TarS.String() }},
	{Name: "WITH SYNC s", Cell: func(r row) string { return r.SyncedS.String() }},
	{Name: "RATIO", Cell: func(r row) string { return r.Ratio.String() }},
	{Name: "MEMORY MiB", Cell: func(r row) string { return r.MemoryMiB.String() }},
	{Name: "N", Cell: func(r row) string { return strconv.Itoa(len(r.PullS)) }},
}
