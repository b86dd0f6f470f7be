package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"fermata/experiments/guests"
	"fermata/experiments/internal/bare"
	"fermata/experiments/result"
	"fermata/nodeagent/fabric"
	"fermata/nodeagent/fabric/fabrictest"
	"fermata/nodeagent/fabric/frame"
	"fermata/nodeagent/fabric/port"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
	"fermata/vmm/descriptor"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// attach gives a guest a card whose buffer is what Linux grants without CAP_NET_ADMIN if net.core.wmem_max is small.
func attach(t *testing.T, f *fabric.Fabric, guest int) *os.File {
	t.Helper()
	fabricEnd, guestEnd, err := port.NewPair()
	must(t, err)
	must(t, descriptor.With(guestEnd, func(fd int) error {
		return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUF, 212992)
	}))
	must(t, f.Join(fabric.PortConfig{
		Cluster: clusterName, Network: "lan", Guest: guests.Name(guest), NIC: "eth0", MAC: guests.MAC(guest, 0),
		FabricEnd: fabricEnd, GuestEnd: guestEnd,
	}))
	return guestEnd
}

// startFlood runs a bare guest that floods a card, and returns a function that executes a command of QMP.
func startFlood(t *testing.T, card *os.File) (execute func(string)) {
	t.Helper()
	kernel, err := bare.Build(t.Context(), t.TempDir())
	must(t, err)
	qemu := exec.CommandContext(t.Context(), result.QEMU, "-nodefaults", "-display", "none", "-machine", "q35,accel=tcg",
		"-m", "64", "-kernel", kernel, "-append", bare.Flood, "-qmp", "stdio",
		"-netdev", "dgram,id=n,local.type=fd,local.str=3", "-device", "virtio-net-pci,netdev=n,romfile=,host_mtu=9000")
	qemu.ExtraFiles, qemu.Stderr = []*os.File{card}, t.Output()
	in, err1 := qemu.StdinPipe()
	out, err2 := qemu.StdoutPipe()
	must(t, errors.Join(err1, err2, qemu.Start()))
	t.Cleanup(func() { _ = qemu.Wait() }) // it is killed
	answers := json.NewDecoder(out)
	execute = func(command string) {
		t.Helper()
		_, err := fmt.Fprintf(in, `{"execute": %q}`, command)
		must(t, err)
		var answer struct{ Return, Error json.RawMessage }
		for answer.Return == nil {
			if must(t, answers.Decode(&answer)); answer.Error != nil {
				t.Fatalf("%s: %s", command, answer.Error)
			}
		}
	}
	execute("qmp_capabilities")
	return execute
}

// When QEMU stops a guest, it discards the frame for which the card's socket has no room.
func TestCut_LosesNoFrameOfAFlood(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.GuestImage) // the image, too, needs the compiler
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	f, err := fabric.New(fabric.Config{
		Node: "n1", Incarnation: "1", Listener: listener, Plaintext: true, StallTime: time.Hour,
	})
	must(t, err)
	fabrictest.Run(t, f.Run)
	must(t, f.CreateCluster(clusterName, 1))
	must(t, f.SetPeers(clusterName, nil))

	receiver, err := net.FileConn(attach(t, f, 2))
	must(t, err)
	var last atomic.Uint32
	var reader sync.WaitGroup
	defer reader.Wait()
	defer func() { _ = receiver.Close() }()
	reader.Go(func() {
		for data := make([]byte, frame.Max); ; {
			if _, err := receiver.Read(data); err != nil {
				return
			}
			if before := last.Swap(bare.Number(data)); before+1 != bare.Number(data) {
				t.Errorf("frame %d came after frame %d", bare.Number(data), before)
			}
		}
	})
	execute := startFlood(t, attach(t, f, 1))
	sent := func() uint32 {
		stats, err := f.ClusterStats(clusterName)
		must(t, err)
		return uint32(stats.Ports[0].Received)
	}
	awaitMore := func() {
		want := sent() + 500
		waittest.Until(t, time.Minute, "more frames", func() bool { return last.Load() >= want })
	}

	guest := guests.Name(1)
	for epoch := uint64(2); epoch < 7; epoch++ {
		awaitMore()
		must(t, f.BeginCut(clusterName, epoch, nil, time.Minute))
		_, err := f.Gate(clusterName, guest, time.Minute)
		must(t, err)
		_, err = f.Drain(t.Context(), clusterName, guest, time.Minute)
		must(t, err)
		execute("stop")
		must(t, f.PassCut(t.Context(), clusterName, epoch, guest))
		before := sent()
		execute("query-status")
		if late := sent() - before; late > 0 {
			t.Errorf("%d frames left the stopped guest after its point on the cut", late)
		}
		execute("cont")
		must(t, f.Ungate(clusterName, guest))
		f.EndCut(clusterName, epoch)
	}
	awaitMore()
}
