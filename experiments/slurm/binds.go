package main

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"fermata/experiments/internal/containers"
	site "fermata/experiments/slurmsite"
)

// binds has the jobs with directories of the site that no run without Fermata can be compared with.
func binds(t *trial) {
	_, err := t.OfferContainers(t.ctx, t.guestDir)
	t.must(err)
	t.alice("mkdir -p changed abandoned staged/run staged/data")
	t.writeImage()
	parts := []func(*trial){changedInput, abandoned, stagedBind}
	errs := make([]error, len(parts))
	var running sync.WaitGroup
	for i, part := range parts {
		running.Go(func() { errs[i] = (&trial{Site: t.Site, ctx: t.ctx}).try(part) })
	}
	running.Wait()
	t.must(errors.Join(errs...))
}

// writeImage gives Alice an empty image, unless she has it. Scenarios may call it at the same time.
func (t *trial) writeImage() {
	home := t.Home(site.Alice)
	work := t.alice("d=$(mktemp -d $PWD/image.XXXXXX); mkdir -p $d/empty/etc; echo $d")
	t.must(containers.Write(t.ctx, filepath.Join(work, "image"), v1.Config{}, filepath.Join(work, "empty")))
	t.admin("sh", "-ec", `chmod -R a+rX "$1"; mv -T "$1/image" "$2" || test -d "$2"`, "sh", work, home+"/image")
}

// alice runs a script in her home.
func (t *trial) alice(script string) string { return t.run(site.Head, site.Alice, "sh", "-ec", script) }

// inDir submits a job of Alice that runs one command of Fermata. The flags are for sbatch.
func (t *trial) inDir(dir, command string, flags ...string) *job {
	home := t.Home(site.Alice)
	memory := "--mem=600M"
	if t.Rootless() {
		command, memory = strings.Replace(command, "run ", "run --accel=tcg ", 1), "--mem=700M"
	}
	return t.sbatch(site.Alice, append([]string{memory, "--chdir=" + filepath.Join(home, dir),
		"--output=" + home + "/slurm-%j.out", "--wrap=exec fermata " + command}, flags...)...)
}

func (t *trial) wantFile(name, want string) {
	got, err := os.ReadFile(filepath.Join(t.Home(site.Alice), name))
	t.require(string(got) == want, "%s has %q, want %q: %v", name, got, want, err)
}

func (j *job) wantText(texts ...string) {
	missing := slices.IndexFunc(texts, func(text string) bool { return !strings.Contains(j.output(), text) })
	j.t.require(missing < 0, "job %s has not said %q", j.id, texts[max(missing, 0)])
}

// changedInput: while a job waits, its user rewrites an input that it has half read, and then tells it to go on.
func changedInput(t *trial) {
	const line = `../image sh -c 'exec 3<input; head -c 1 <&3 >first; echo waiting
until [ -e go ]; do sleep 1; done; tr -d a <&3 >rest; true'`
	t.alice(`head -c 20M /dev/zero | tr '\0' a >changed/input`)
	j := t.inDir("changed", "run --interval never "+line)
	j.awaitText("waiting\n")
	t.admin("scancel", j.id)
	j.ends("CANCELLED", -1)
	t.alice(`head -c 20M /dev/zero | tr '\0' b >changed/input`)
	next := t.inDir("changed", "run --key "+j.id+" "+line)
	next.awaitText("these inputs have changed since the script opened them: " + t.Home(site.Alice) + "/changed/input;")
	t.alice("touch changed/go")
	next.ends("FAILED", -1)
	next.wantText("could not read the rest of")
	t.wantFile("changed/first", "a")
	t.wantFile("changed/rest", "")
}

// abandoned: the user looks at the files of a job, cancels it, and has them delivered.
func abandoned(t *trial) {
	const line = `../image sh -c 'echo 1 >>log; rm old; echo waiting; sleep 3000; echo 2 >>log'`
	t.alice("echo 0 | tee abandoned/log >abandoned/old")
	j := t.inDir("abandoned", "run --interval never "+line)
	j.awaitText("waiting\n")
	j.checkpoint()
	shown := ".fermata-" + j.id + "/site" + t.Home(site.Alice) + "/abandoned"
	j.awaitText("so far are in " + shown + "\n")
	t.admin("scancel", j.id)
	j.ends("CANCELLED", -1)
	t.wantFile("abandoned/"+shown+"/log", "0\n1\n")
	t.wantFile("abandoned/log", "0\n")
	t.inDir("abandoned", "run --deliver --key "+j.id+" "+line).ends("COMPLETED", 0)
	t.wantFile("abandoned/log", "0\n1\n")
	left := t.alice("ls -A abandoned")
	t.require(left == "log", "the directory has %q, want only log", left)
}

// stagedBind: "slurm run" gets a bind beside its working directory, and its script writes to a third place.
func stagedBind(t *trial) {
	t.alice("echo 20 >staged/data/in")
	j := t.inDir("staged/run", `slurm run --container ../../image --bind ../data:/data -- sh -c `+
		`'expr $(cat /data/in) + 1 | tee /data/out >own; mkdir /opt; echo 1 | tee /tmp/passing >/opt/lost'`)
	j.ends("COMPLETED", 0)
	j.wantText("so they are lost: g1:/opt/lost;")
	t.wantFile("staged/data/out", "21\n")
	t.wantFile("staged/run/own", "21\n")
}
