package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"

	"fermata/coordinator/cpumodel"
	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/result"
)

const (
	memoryMiB   = 256
	clusterName = "tcp"
	bridgeName  = "san"
)

// The networks that have a name. Any other is a number: the MTU of a network of the fabric.
const (
	netTaps    = "taps"    // plain QEMU
	netDefault = "default" // a network without settings
	netBridged = "bridged" // a network that is a bridge; all guests are on one node, as in netTaps
)

// The prefixes of an arm's name, in their order.
const (
	prefixOther = "other-"
	prefixBare  = "bare-"
)

// arm is one way to join guests.
type arm struct {
	other   bool // the lab runs the binary of -other
	bare    bool // the guests are those of package bare
	network string
}

func parseArm(name string) (a arm, err error) {
	a.network, a.other = strings.CutPrefix(name, prefixOther)
	a.network, a.bare = strings.CutPrefix(a.network, prefixBare)
	_, err = strconv.ParseUint(a.network, 10, 16)
	if err != nil && a.network != netDefault && a.network != netBridged && (a.network != netTaps || a.other) {
		return a, fmt.Errorf("-arms: %q is not an arm; see -help", name)
	}
	return a, nil
}

// load is what the guests of an arm run.
type load struct {
	kernel, initrd string
	cmdlines       []string // one for each guest
	tapMTU         int
}

// booted stands for the running guests of an arm.
type booted struct {
	console func() ([]byte, error) // of the first guest; starts no process, which would disturb the guests
	end     func() error
}

func bootInLab(ctx context.Context, lab *labrun.Scratch, network string, l load) (booted, error) {
	nodes, setting := lab.Nodes, ""
	switch network {
	case netDefault:
	case netBridged:
		nodes, setting = 1, ", bridge: "+bridgeName
	default:
		setting = ", mtu: " + network
	}
	spec := fmt.Sprintf(`name: %s
networks: [{name: lan%s}]
defaults: {accel: tcg, memory: %dMiB, kernel: %q, initrd: %q, nics: [{network: lan}]}
guests:
`, clusterName, setting, memoryMiB, l.kernel, l.initrd)
	var places []string
	for i, cmdline := range l.cmdlines {
		spec += fmt.Sprintf("  - {name: %s, cmdline: %q}\n", guests.Name(i+1), cmdline)
		places = append(places, fmt.Sprintf("--on=%s=n%d", guests.Name(i+1), i%nodes+1))
	}
	if err := lab.Bring(ctx, clusterName, spec, places...); err != nil {
		return booted{}, err
	}
	console := filepath.Join(lab.Dir, "nodes", "n1", "state", "guests", clusterName+"."+guests.Name(1), "console.log")
	return booted{
		console: func() ([]byte, error) { return os.ReadFile(console) },
		end: func() error {
			if err := lab.Command(ctx, io.Discard, nil, "cluster", "stop", clusterName); err != nil {
				return err
			}
			return lab.Command(ctx, io.Discard, nil, "cluster", "delete", clusterName)
		},
	}, nil
}

// bootOnTaps runs the guests in namespaces of their own, whose processes and devices end with the first process. The
// machines are those that the lab launches, except for the backend of their cards.
func bootOnTaps(ctx context.Context, lab *labrun.Scratch, _ string, l load) (booted, error) {
	dir, err := os.MkdirTemp(lab.Dir, "taps-")
	if err != nil {
		return booted{}, err
	}
	script := "set -e; ip link add br0 up type bridge\n"
	for i, cmdline := range l.cmdlines {
		script += fmt.Sprintf(`ip tuntap add tap%[1]d mode tap vnet_hdr; ip link set tap%[1]d mtu %[7]d master br0 up
%[2]s -nodefaults -display none -machine q35 -accel tcg,thread=multi -cpu %[3]s -smp 1,maxcpus=2 -m %[4]d \
	-kernel "$1" -initrd "$2" -append '%[5]s' -serial file:console%[1]d \
	-netdev tap,id=n,ifname=tap%[1]d,script=no,downscript=no \
	-device virtio-net-pci,netdev=n,romfile=,mac=%[6]s,host_mtu=%[7]d &
`, i+1, result.QEMU, cpumodel.Baseline, memoryMiB, cmdline, guests.MAC(i+1, 0), l.tapMTU)
	}
	ctx, cancel := context.WithCancel(ctx)
	cmd := exec.CommandContext(ctx, labrun.Setpriv, "--pdeathsig", "KILL", "--",
		"unshare", "--net", "--pid", "--kill-child", "sh", "-c", script+"wait", "sh", l.kernel, l.initrd)
	var said bytes.Buffer
	cmd.Dir, cmd.Stderr = dir, &said // Wait returns when the last QEMU has closed this pipe
	if err := cmd.Start(); err != nil {
		cancel()
		return booted{}, err
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = cmd.Wait() // it is killed, or console reports its end
	}()
	return booted{
		console: func() ([]byte, error) {
			select {
			case <-ended:
				return nil, fmt.Errorf("the guests have ended: %s", &said)
			default:
			}
			b, err := os.ReadFile(filepath.Join(dir, "console1"))
			if errors.Is(err, fs.ErrNotExist) {
				return nil, nil
			}
			return b, err
		},
		end: func() error {
			cancel()
			<-ended
			return os.RemoveAll(dir)
		},
	}, nil
}
