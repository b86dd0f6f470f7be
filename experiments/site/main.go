// Site installs Fermata as a site does, on virtual machines, and uses it there.
//
// QEMU's emulator offers AMD's virtualisation extensions, so an emulated Debian 12 machine runs its guests
// under real KVM. It also has systemd, logind, cgroup v2, swap, KSM, the kernel's NFS server and Slurm. The
// commands that install Fermata come from docs/install.md and docs/slurm.md. This proves behaviour only:
// times under two layers of emulation mean nothing. The machines' clocks run at a third of real time or less, see
// scripts/slowclock.c.
//
//	go run ./experiments/site [-kernels 6.1,6.12] [-short] [-reboot] [-huge] [-rootless] [-o json]
//	go run ./experiments/site -walk STEPS [-seed 4] [-with busy,two-vcpus,huge-pages] [-without job]
//
// Run it as root, at the top of the source tree. It keeps the machines' root file system in build/site.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"fermata/experiments/result"
)

// options holds the flags.
type options struct {
	source   string   // top of the source tree
	kernels  []string // one for each machine
	short    bool
	hold     bool
	reboot   bool
	huge     bool
	rootless bool
	walk     int // steps of the random walk; 0: the usual run
	seed     uint64
	with     string // the settings that it forces
	without  string // the settings and steps that it leaves out
	moves    string // that it takes, if it does not draw them
}

func main() { os.Exit(result.Main("site", run)) }

func run(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	o := options{source: "."}
	flags := flag.NewFlagSet("site", flag.ContinueOnError)
	flags.SetOutput(stderr)
	list := flags.String("kernels", "6.1,6.12", "Linux `versions` of the head and, if there are two, of a second node")
	flags.BoolVar(&o.short, "short", false, "leave out the steps that take longest")
	flags.BoolVar(&o.hold, "hold", false, "after a failure, keep the machines running until Ctrl-C")
	flags.BoolVar(&o.huge, "huge", false, "only count the huge pages and nested faults of a new installation")
	flags.BoolVar(&o.reboot, "reboot", false, "only reboot each machine under a cluster that spans both")
	flags.BoolVar(&o.rootless, "rootless", false, "only run a job of a user who has nothing but the bundle")
	flags.IntVar(&o.walk, "walk", 0, "only take so many `steps` of experiments/walk under KVM, on the first kernel")
	flags.Uint64Var(&o.seed, "seed", 4, "the seed of that walk")
	flags.StringVar(&o.with, "with", "", "the `settings` that it forces, such as "+hardest)
	flags.StringVar(&o.without, "without", "", "the `settings` and steps that it leaves out")
	flags.StringVar(&o.moves, "moves", "", "the only `moves` that it takes")
	asJSON, err := result.ParseFlags(flags, args, func() error {
		o.kernels = strings.Split(*list, ",")
		unknown := func(k string) bool { return !slices.Contains(kernels, k) }
		if len(o.kernels) > len(hostNames) || slices.ContainsFunc(o.kernels, unknown) {
			return fmt.Errorf("-kernels %s: want one or two of %s", *list, strings.Join(kernels, " and "))
		}
		if o.reboot && (len(o.kernels) < len(hostNames) || o.walk != 0) {
			return errors.New("-reboot needs two kernels, and excludes -walk")
		}
		if o.rootless && (o.reboot || o.huge || o.walk != 0) {
			return errors.New("-rootless excludes -reboot, -huge and -walk")
		}
		for option, names := range map[string]string{"-with": o.with, "-without": o.without, "-moves": o.moves} {
			if names != "" && (o.walk == 0 || strings.Trim(names, "abcdefghijklmnopqrstuvwxyz-,+") != "") {
				return fmt.Errorf("%s %s: it needs -walk, and wants names with commas", option, names)
			}
		}
		if o.walk < 0 {
			return fmt.Errorf("-walk %d: must not be negative", o.walk)
		} else if o.walk > 0 {
			o.kernels = o.kernels[:1]
		}
		return nil
	})
	if err != nil {
		return err
	}
	shown, err := perform(ctx, o, stderr)
	if asJSON {
		return errors.Join(err, json.NewEncoder(stdout).Encode(struct {
			Kernels []string `json:"kernels"`
			Shown   []string `json:"shown"`
			Passed  bool     `json:"passed"`
		}{o.kernels, shown, err == nil}))
	}
	for _, fact := range shown {
		fmt.Fprintln(stdout, "ok ", fact)
	}
	return err
}
