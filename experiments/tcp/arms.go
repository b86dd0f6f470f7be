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
	netKernel  = "kernel"  // a network with the transport kernel
	netVXLAN   = "vxlan"   // plain QEMU on two bridges, which VXLAN joins over a wire like that of netKernel
)

// isPlain reports whether the guests of a network run without Fermata.
func isPlain(network string) bool { return network == netTaps || network == netVXLAN }

// The prefixes of an arm's name, in their order.
const (
	prefixOther = "other-"
	prefixBare  = "bare-"
	prefixPause = "pause-" // in place of prefixBare
)

// arm is one way to join guests.
type arm struct {
	other   bool // the lab runs the binary of -other
	bare    bool // the guests are those of package bare
	pause   bool // the arm measures the pause of busy guests
	network string
}

func parseArm(name string) (a arm, err error) {
	a.network, a.other = strings.CutPrefix(name, prefixOther)
	if a.network, a.bare = strings.CutPrefix(a.network, prefixBare); !a.bare {
		a.network, a.pause = strings.CutPrefix(a.network, prefixPause)
	}
	_, err = strconv.ParseUint(a.network, 10, 16)
	switch {
	case err == nil, a.network == netDefault, a.network == netKernel && !a.other:
	case !a.pause && (a.network == netBridged || isPlain(a.network) && !a.other):
	default:
		return a, fmt.Errorf("-arms: %q is not an arm; see -help", name)
	}
	return a, nil
}

// load is what the guests of an arm run.
type load struct {
	kernel, initrd string
	cmdlines       []string // one for each guest
	tapMTU         int
	pairs          bool // each two guests have a network of their own
}

// booted stands for the running guests of an arm.
type booted struct {
	console func() ([]byte, error) // of the first guest; starts no process, which would disturb the guests
	end     func() error
}

func boot(ctx context.Context, lab *labrun.Scratch, network string, l load) (booted, error) {
	if isPlain(network) {
		return bootOnTaps(ctx, lab, network, l)
	}
	return bootInLab(ctx, lab, network, l)
}

// consoleInLab reads the console of a guest on the first node.
func consoleInLab(lab *labrun.Scratch, guest string) ([]byte, error) {
	return os.ReadFile(filepath.Join(lab.Dir, "nodes", "n1", "state", "guests", clusterName+"."+guest, "console.log"))
}

func bootInLab(ctx context.Context, lab *labrun.Scratch, network string, l load) (booted, error) {
	nodes, setting := lab.Nodes, ""
	switch network {
	case netDefault:
	case netKernel:
		setting = ", transport: kernel"
	case netBridged:
		nodes, setting = 1, ", bridge: "+bridgeName
	default:
		setting = ", mtu: " + network
	}
	spec := fmt.Sprintf(`name: %s
defaults: {accel: tcg, memory: %dMiB, kernel: %q, initrd: %q}
guests:
`, clusterName, memoryMiB, l.kernel, l.initrd)
	var places, networks []string
	for i, cmdline := range l.cmdlines {
		if i == 0 || l.pairs && i%2 == 0 {
			networks = append(networks, fmt.Sprintf("{name: lan%d%s}", len(networks)+1, setting))
		}
		spec += fmt.Sprintf("  - {name: %s, cmdline: %q, nics: [{network: lan%d}]}\n",
			guests.Name(i+1), cmdline, len(networks))
		places = append(places, fmt.Sprintf("--on=%s=n%d", guests.Name(i+1), i%nodes+1))
	}
	spec += "networks: [" + strings.Join(networks, ", ") + "]\n"
	if err := lab.Bring(ctx, clusterName, spec, places...); err != nil {
		return booted{}, err
	}
	return booted{
		console: func() ([]byte, error) { return consoleInLab(lab, guests.Name(1)) },
		end: func() error {
			err := lab.Command(ctx, io.Discard, nil, "down", clusterName, "--delete-checkpoints", "--yes")
			if f, ran := errors.AsType[*labrun.Failed](err); !ran || f.Status != 2 {
				return err
			}
			// The binary of -other may lack that command.
			return errors.Join(lab.Command(ctx, io.Discard, nil, "cluster", "stop", clusterName),
				lab.Command(ctx, io.Discard, nil, "cluster", "delete", clusterName))
		},
	}, nil
}

// These scripts make a bridge br0 for the guests, and a function that runs a command on the node of a guest's number.
const (
	oneBridge = `ip link add br0 up type bridge
on() { shift; "$@"; }
`
	twoBridges = `mount -t tmpfs none /run; ip link add wire up type bridge
on() { node=$(($1 % 2)); shift; nsenter --net=/run/netns/n$node "$@"; }
for i in 0 1; do
	ip netns add n$i
	ip link add n$i mtu 9000 master wire up type veth peer name eth0 mtu 9000 netns n$i
	on $i ip address add 192.0.2.$((1 + i))/24 dev eth0
	on $i ip link set eth0 up
	on $i ip link add br0 up type bridge
	on $i ip link add tunnel master br0 up type vxlan id 1 dev eth0 dstport 4789 remote 192.0.2.$((2 - i))
done
`
	tunnelMTU = 8950 // of twoBridges
)

// bootOnTaps runs the guests in namespaces of their own, whose processes and devices end with the first process. The
// machines are those that the lab launches, except for the backend of their cards.
func bootOnTaps(ctx context.Context, lab *labrun.Scratch, network string, l load) (booted, error) {
	dir, err := os.MkdirTemp(lab.Dir, "taps-")
	if err != nil {
		return booted{}, err
	}
	script := oneBridge
	if network == netVXLAN {
		script, l.tapMTU = twoBridges, tunnelMTU
	}
	for i, cmdline := range l.cmdlines {
		script += fmt.Sprintf(`on %[1]d ip tuntap add tap%[1]d mode tap vnet_hdr
on %[1]d ip link set tap%[1]d mtu %[7]d master br0 up
on %[1]d %[2]s -nodefaults -display none -machine q35 -accel tcg,thread=multi -cpu %[3]s -smp 1,maxcpus=2 -m %[4]d \
	-kernel "$1" -initrd "$2" -append '%[5]s' -serial file:console%[1]d \
	-netdev tap,id=n,ifname=tap%[1]d,script=no,downscript=no \
	-device virtio-net-pci,netdev=n,romfile=,mac=%[6]s,host_mtu=%[7]d &
`, i+1, result.QEMU, cpumodel.Baseline, memoryMiB, cmdline, guests.MAC(i+1, 0), l.tapMTU)
	}
	ctx, cancel := context.WithCancel(ctx)
	cmd := exec.CommandContext(ctx, labrun.Setpriv, "--pdeathsig", "KILL", "--",
		"unshare", "--net", "--mount", "--pid", "--kill-child", "sh", "-ec", script+"wait", "sh", l.kernel, l.initrd)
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
