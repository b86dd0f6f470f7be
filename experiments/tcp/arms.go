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

// booted stands for the running guests of an arm.
type booted struct {
	console func() ([]byte, error) // of the first guest; starts no process, which would disturb the guests
	end     func() error
}

func bootInLab(ctx context.Context, lab *labrun.Scratch, guestDir, arm string, app guests.Cluster) (booted, error) {
	spec, err := labrun.Spec(clusterName, guestDir, memoryMiB, app)
	if err != nil {
		return booted{}, err
	}
	const network = "  - name: lan\n"
	nodes := lab.Nodes
	switch arm {
	case armDefault:
	case armBridged:
		spec, nodes = strings.Replace(spec, network, network+"    bridge: "+bridgeName+"\n", 1), 1
	default:
		spec = strings.Replace(spec, network, network+"    mtu: "+arm+"\n", 1)
	}
	var places []string
	for i := range app.Count {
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
func bootOnTaps(ctx context.Context, lab *labrun.Scratch, guestDir, _ string, app guests.Cluster) (booted, error) {
	guestDir, err := filepath.Abs(guestDir)
	if err != nil {
		return booted{}, err
	}
	dir, err := os.MkdirTemp(lab.Dir, "taps-")
	if err != nil {
		return booted{}, err
	}
	script := "set -e; ip link add br0 up type bridge\n"
	for i := 1; i <= app.Count; i++ {
		script += fmt.Sprintf(`ip tuntap add tap%[1]d mode tap vnet_hdr; ip link set tap%[1]d master br0 up
%[2]s -nodefaults -display none -machine q35 -accel tcg,thread=multi -cpu %[3]s -smp 1,maxcpus=2 -m %[4]d \
	-kernel "$1" -initrd "$2" -append '%[5]s' -serial file:console%[1]d \
	-netdev tap,id=n,ifname=tap%[1]d,script=no,downscript=no -device virtio-net-pci,netdev=n,romfile=,mac=%[6]s &
`, i, result.QEMU, cpumodel.Baseline, memoryMiB, app.Cmdline(i), guests.MAC(i, 0))
	}
	kernel, initrd := guests.ImageFiles(guestDir)
	ctx, cancel := context.WithCancel(ctx)
	cmd := exec.CommandContext(ctx, labrun.Setpriv, "--pdeathsig", "KILL", "--",
		"unshare", "--net", "--pid", "--kill-child", "sh", "-c", script+"wait", "sh", kernel, initrd)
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
