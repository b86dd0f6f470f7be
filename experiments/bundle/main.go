// Command bundle is "make bundle". It packs the programs in a directory with Debian's current packages, and prints
// the path of the archive.
//
//	go run ./experiments/bundle PROGRAMS DIR
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"fermata/experiments/internal/bundle"
	"fermata/experiments/result"
)

func main() { os.Exit(result.Main("bundle", run)) }

func run(ctx context.Context, args []string, stdout, _ io.Writer) error {
	if len(args) != 2 {
		return &result.UsageError{Err: errors.New("want the directory of the programs, and one for the archive")}
	}
	path, err := bundle.Options{Programs: args[0], Update: true}.Archive(ctx, args[1])
	if err == nil {
		_, err = fmt.Fprintln(stdout, path)
	}
	return err
}
