// Command calls counts what one node and the leader of a large cluster ask of the repository's file system.
//
// It uses the real package repository as agents and coordinators do, in a real directory. Each node has a guest whose
// image takes 256 packs, as 16 GiB do. A pack has one page instead of 16,384, and the index is smaller by the same
// factor. Only one node is real. The packs of the others are empty files, which the manifest and its guides name.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"

	"fermata/experiments/result"
)

const name = "calls"

func main() { os.Exit(result.Main(name, run)) }

type row struct {
	Nodes       int     `json:"nodes"`
	Packs       int     `json:"packs"` // of one node
	ManifestMiB float64 `json:"manifest_mib"`

	Second int `json:"second"` // calls of a node for its second checkpoint, which changes nothing
	Later  int `json:"later"`  // likewise, for the third
	Listed int `json:"listed"` // entries of directories that it has listed in all its checkpoints

	CommitPerNode float64 `json:"commit_per_node"` // calls of the leader
	CommitAtOnce  int     `json:"commit_at_once"`

	Moved        int     `json:"moved"` // calls of a new node to restore the guest, and for its first checkpoint
	AgainPercent float64 `json:"again_percent"`
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(stderr)
	quick := fs.Bool("quick", false, "stop at 100 nodes")
	list := fs.String("nodes", "10,100,1000,10000", "`list` of the numbers of nodes")
	scratch := fs.String("dir", "/dev/shm", "`directory` for the repository; it needs 256 files for each node")
	var sizes []int
	asJSON, err := result.ParseFlags(fs, args, func() error {
		if *quick {
			*list = "10,100"
		}
		for word := range strings.SplitSeq(*list, ",") {
			n, err := strconv.Atoi(word)
			if err != nil || n < 1 {
				return fmt.Errorf("-nodes: %q is not a positive number", word)
			}
			sizes = append(sizes, n)
		}
		return nil
	})
	if err != nil {
		return err
	}
	doc, err := result.New[row](ctx, name)
	if err != nil {
		return err
	}
	for _, nodes := range sizes {
		dir, err := os.MkdirTemp(*scratch, "fermata-"+name+"-")
		if err != nil {
			return err
		}
		result.Notes(stderr)("%d nodes", nodes)
		r, err := count(ctx, dir, nodes)
		if err := errors.Join(err, os.RemoveAll(dir)); err != nil {
			return fmt.Errorf("%d nodes: %w", nodes, err)
		}
		doc.Rows, doc.Goals = append(doc.Rows, r), append(doc.Goals, r.goals()...)
	}
	return doc.Print(stdout, asJSON, columns)
}

func (r row) goals() []result.Goal {
	of := func(what string) string { return fmt.Sprintf("%d nodes: %s", r.Nodes, what) }
	return []result.Goal{
		result.AtMost(of("calls of a node"), float64(50+2*r.Packs), float64(max(r.Second, r.Later))),
		result.AtMost(of("entries that it lists"), 0, float64(r.Listed)),
		result.AtMost(of("calls of the commit for each node"), 10, r.CommitPerNode),
		result.AtMost(of("stored again on a new node, %"), 1, r.AgainPercent),
	}
}

var columns = []result.Column[row]{
	{Name: "NODES", Cell: func(r row) string { return strconv.Itoa(r.Nodes) }},
	{Name: "PACKS/NODE", Cell: func(r row) string { return strconv.Itoa(r.Packs) }},
	{Name: "MANIFEST MiB", Cell: func(r row) string { return fmt.Sprintf("%.1f", r.ManifestMiB) }},
	{Name: "SECOND", Cell: func(r row) string { return strconv.Itoa(r.Second) }},
	{Name: "LATER", Cell: func(r row) string { return strconv.Itoa(r.Later) }},
	{Name: "COMMIT/NODE", Cell: func(r row) string { return fmt.Sprintf("%.1f", r.CommitPerNode) }},
	{Name: "AT ONCE", Cell: func(r row) string { return strconv.Itoa(r.CommitAtOnce) }},
	{Name: "NEW NODE", Cell: func(r row) string { return strconv.Itoa(r.Moved) }},
	{Name: "STORED AGAIN %", Cell: func(r row) string { return fmt.Sprintf("%.1f", r.AgainPercent) }},
}
