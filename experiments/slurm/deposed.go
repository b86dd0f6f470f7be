package main

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
)

var restartedLine = regexp.MustCompile(`fermata: restarted (\S+) in`)

// oldAttempt: Slurm loses the only node of a job, and runs the job elsewhere. The old attempt is whole, and still has
// the shared file system. It runs on, or it is frozen until its successor runs. It then has a wrong result to deliver,
// or gets a signal to save that.
func oldAttempt(t *trial, frozen bool, signal syscall.Signal) {
	const line = `../image sh -c 'echo begun >>log; echo waiting
until [ -s /tmp/word ]; do sleep 0.2; done; cat /tmp/word | tee -a log result'`
	t.writeImage()
	dir := fmt.Sprint("old-", frozen, "-", int(signal))
	t.alice("mkdir " + dir)
	j := t.inDir(dir, "run --interval=never "+line, "--open-mode=append")
	inGuest := func(script string) {
		t.must(j.inSlurm().Fermata(t.ctx, nil, "exec", j.cluster(j.id)+"/g1", "--", "sh", "-c", script))
	}
	restarts := func(count int) (checkpoint string) {
		j.await("the next attempt", func(out string) bool { return len(restartedLine.FindAllString(out, -1)) >= count })
		return restartedLine.FindAllStringSubmatch(j.output(), -1)[count-1][1]
	}
	j.awaitText("waiting\n")
	j.checkpoint()
	node := j.nodes()[0]
	old, leader := j.processes(node, "fermata"), j.processes(node, "fermata run")
	t.require(len(leader) == 1 && len(j.processes(node, "qemu-system")) == 1, "the job has the processes %v", old)
	if frozen { // an emulated guest's clock runs while it is stopped
		inGuest("(sleep 10; echo wrong >/tmp/word) >&- 2>&- <&- &")
		signalAll(old, syscall.SIGSTOP)
	}
	reconnect := sync.OnceFunc(func() { t.must(t.Reconnect(t.ctx, node)) })
	defer reconnect()
	t.must(t.KillSlurmd(t.ctx, node))
	first := restarts(1)
	t.require(j.nodes()[0] != node && (!frozen || isAlive(leader[0])), "the old attempt has not outlasted its node")

	signalAll(leader, signal)
	signalAll(old, syscall.SIGCONT)
	t.await("the end of the old attempt", func() bool { return !slices.ContainsFunc(old, isAlive) })
	j.wantText("another attempt has taken over")
	for _, name := range []string{"result", "log"} {
		_, err := os.Stat(filepath.Join(t.Home(j.user), dir, name))
		t.require(os.IsNotExist(err), "the old attempt has delivered %s", name)
	}
	reconnect()

	t.must(j.inSlurm().Kill(t.ctx, func() bool { return false })) // so that a checkpoint of the old one would be used
	t.require(restarts(2) == first, "the third attempt has restarted %s, want %s", restarts(2), first)
	inGuest("test ! -e /tmp/word && { (sleep 1; echo right >/tmp/word) >&- 2>&- <&- & }")
	j.ends("COMPLETED", 0)
	t.wantFile(dir+"/log", "begun\nright\n")
	t.wantFile(dir+"/result", "right\n")
	t.require(!strings.Contains(j.output(), "\nwrong\n"), "the job has shown output of the old attempt")
	t.must(t.AwaitIdle(t.ctx))
	t.sweep(j.user)
}

// sweep lets a job of a user begin on all nodes, and so remove what killed ones have left. Its guest has no kernel.
func (t *trial) sweep(user string) {
	j := t.submitSpec(user, "name: x\nguests: [{name: g, accel: tcg, memory: 128MiB, kernel: /etc/hosts}]", "--nodes=3",
		"--", "--at-walltime=end")
	j.ends("FAILED", -1)
}
