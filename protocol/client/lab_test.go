package client_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"fermata/protocol/api"
	"fermata/protocol/client"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait"
)

// skipExamplesWithoutLab treats the examples like tests that need a lab. An example cannot skip itself.
func skipExamplesWithoutLab() {
	flag.Parse()
	if testing.Short() {
		examples{}.Skipf("builds fermata, which takes too long for -short")
		return
	}
	mustrun.Need(examples{}, mustrun.QEMU, mustrun.NetNS)
}

// examples has the methods of a test that mustrun.Need calls.
type examples struct{ testing.TB }

func (examples) Helper() {}

func (examples) Skipf(format string, args ...any) {
	if testing.Verbose() {
		fmt.Println("skipping Example:", fmt.Sprintf(format, args...))
	}
	skip := flag.Lookup("test.skip").Value
	check(skip.Set(strings.TrimSuffix("^Example|"+skip.String(), "|")))
}

func (e examples) Fatalf(format string, args ...any) { e.Fatal(fmt.Sprintf(format, args...)) }

func (examples) Fatal(args ...any) {
	fmt.Fprintln(os.Stderr, "Example:", fmt.Sprint(args...))
	os.Exit(1)
}

// startLab builds fermata, and runs a lab with one node. Package labrun is above this one, and out of its reach.
func startLab() (dir string, stop func()) {
	scratch, err := os.MkdirTemp("", "fermata-example-")
	check(err)
	program, dir := filepath.Join(scratch, "fermata"), filepath.Join(scratch, "lab")
	// With the flags of labrun.Build, all tests share one linked binary in the build cache.
	build := exec.Command("go", "run", "-trimpath", "-ldflags=-s -w", "-exec", "cp", "fermata/cmd/fermata", program)
	build.Env, build.Stderr = append(os.Environ(), "CGO_ENABLED=0"), os.Stderr
	lab := exec.Command(program, "lab", "--dir", dir, "--nodes", "1")
	var said strings.Builder
	lab.Stderr = &said
	if err = build.Run(); err == nil {
		err = lab.Start()
	}
	if err != nil {
		panic(errors.Join(err, os.RemoveAll(scratch)))
	}
	end := func(cause error) {
		if err := errors.Join(cause, lab.Process.Signal(os.Interrupt), lab.Wait(), os.RemoveAll(scratch)); err != nil {
			panic(fmt.Errorf("lab: %w\n%s", err, &said))
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	if err := wait.Until(ctx, 50*time.Millisecond, func() (bool, error) { return hasNode(ctx, dir), nil }); err != nil {
		end(err)
	}
	return dir, func() { end(nil) }
}

func hasNode(ctx context.Context, lab string) bool {
	c, err := client.Dial(ctx, client.Lab(lab))
	if err != nil {
		return false
	}
	defer c.Close()
	nodes, err := c.Operator().ListNodes(ctx, &api.ListNodesRequest{})
	return err == nil && slices.ContainsFunc(nodes.GetNodes(), (*api.NodeInfo).GetAlive)
}
