package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"fermata/experiments/internal/bundle"
	"fermata/experiments/internal/containers"
)

// rootlessSteps replace the usual steps with -rootless. Root only runs what the user's doctor asks for.
var rootlessSteps = []step{
	{"booting the machines", false, (*site).boot},
	{"setting up swap, KSM and NFS", false, (*site).prepare},
	{"setting up a Slurm that knows nothing of Fermata", false, (*site).startPlainSlurm},
	{"running a job that may not use KVM", false, (*site).refuseWithoutKVM},
	{"opening /dev/kvm as the doctor says", false, granting("kvm")},
	{"running a job through a requeue", false, (*site).beginOwnJob},
	{"opening /dev/userfaultfd as the doctor says", false, granting("userfaultfd")},
	{"continuing the job under Yama, through another requeue", false, (*site).finishOwnJob},
}

// rootlessMediaScript is mediaScript for these steps. It follows fillRootlessMedia.
const rootlessMediaScript = `mkdir "$1/media/guests"
cp "$1/` + keyFile + `" "$1/media"
chmod -R a+rX "$1/media/image"
mke2fs -q -t ext4 -d "$1/media" "$1/media.raw" 512M
rm -r "$1/media"`

// fillRootlessMedia writes the unpacked bundle, and an image that has only what Fermata adds.
func (s *site) fillRootlessMedia(ctx context.Context) error {
	media, tree := filepath.Join(s.dir, "media"), filepath.Join(s.dir, "media", "tree")
	if err := os.MkdirAll(filepath.Join(tree, "etc"), 0o755); err != nil {
		return err
	}
	if err := containers.Write(ctx, filepath.Join(media, "image"), v1.Config{}, tree); err != nil {
		return err
	}
	return bundle.Tree(ctx, filepath.Join(media, "bundle"))
}

const (
	bundled = "/media/site/bundle/bin/fermata"

	// ownScript has three phases, in each of which all nodes append to their files. The next begins when the user has
	// made a file.
	ownScript = `x=1
for phase in 1 2 3; do
	for i in $(seq 50); do x=$(((x + i) * 48271 % 2147483647)); echo $x; done >>numbers
	srun sh -c "echo $phase $x \$SLURM_PROCID >>task.\$SLURM_PROCID"
	echo "phase $phase"
	until [ -e go.$phase ]; do sleep 3; done
done
`
	// ownBatch waits long for everything, because the machines are slow.
	ownBatch = "exec " + bundled + " run --private-dir /shared/" + jobUser + "/private --interval never " +
		"--memory 256MiB --patience 10m /media/site/image sh script"
)

// startPlainSlurm also removes the machines' QEMU, so that only that of the bundle is left.
func (s *site) startPlainSlurm(ctx context.Context) error {
	const plain = "echo KillWait=300 >>/etc/slurm/slurm.conf; rm -r /usr/bin/qemu* /usr/share/qemu"
	if err := s.startSlurm(ctx, plain); err != nil {
		return err
	}
	if err := s.head.do(ctx, fmt.Sprintf("install -d -o %[1]s -g %[1]s /shared/%[1]s", jobUser)); err != nil {
		return err
	}
	_, err := asUser(ctx, s.head, "cat >script <<'END'\n"+ownScript+"END\n"+
		"mkdir native guests; cp script native; mv script guests; cd native; touch go.1 go.2 go.3\n"+
		s.sbatch("--wait", "sh script"))
	return err
}

func (s *site) sbatch(flag, script string) string {
	return fmt.Sprintf("sbatch %s --nodes=%d --open-mode=append --output=../slurm-%%j.out --wrap='%s'",
		flag, len(s.machines), script)
}

func (s *site) refuseWithoutKVM(ctx context.Context) error {
	id, err := asUser(ctx, s.head, "cd guests; if "+s.sbatch("--parsable --wait", ownBatch)+"; then exit 1; fi")
	if err == nil {
		err = s.head.do(ctx, fmt.Sprintf("cat %[1]s; grep -q 'you cannot use KVM.*--accel tcg' %[1]s", jobOutput(id)))
	}
	if err == nil {
		s.show("without access to /dev/kvm, a job refuses")
	}
	return err
}

// granting returns a step in which root runs the one line that the user's doctor prints for a device.
func granting(device string) func(*site, context.Context) error {
	return func(s *site, ctx context.Context) error {
		report, err := asUser(ctx, s.head, bundled+" doctor")
		if err != nil {
			return err
		}
		_, requests, _ := strings.Cut(report, "Ask the administrator")
		for line := range strings.Lines(requests) {
			if !strings.Contains(line, device) {
				continue
			}
			s.note("the doctor asks for: %s", strings.TrimSpace(line))
			if err := s.everywhere(ctx, line+"\nudevadm settle"); err != nil {
				return err
			}
			return s.each(ctx, func(ctx context.Context, m *machine) error {
				_, err := asUser(ctx, m, "true <>/dev/"+device)
				return err
			})
		}
		return fmt.Errorf("the doctor does not ask for %s:\n%s", device, report)
	}
}

func (s *site) beginOwnJob(ctx context.Context) (err error) {
	if s.job, err = asUser(ctx, s.head, "cd guests; "+s.sbatch("--parsable", ownBatch)); err != nil {
		return err
	}
	if err := s.awaitOwnGuests(ctx, "phase 1", 1); err != nil {
		return err
	}
	s.show("with the doctor's line, the guests of a user who has only the bundle run under KVM, in the job's group")
	return s.head.do(ctx, "scontrol requeuehold "+s.job)
}

func (s *site) finishOwnJob(ctx context.Context) error {
	const restarted = "fermata: restarted"
	if err := s.awaitOutput(ctx, "fermata: took", 1); err != nil {
		return err
	}
	if err := s.everywhere(ctx, "sysctl kernel.yama.ptrace_scope=1"); err != nil {
		return err
	}
	for phase, command := range []string{"release", "requeue"} {
		if err := s.head.do(ctx, "scontrol "+command+" "+s.job); err != nil {
			return err
		}
		if err := s.awaitOwnGuests(ctx, restarted, phase+1); err != nil {
			return err
		}
		if _, err := asUser(ctx, s.head, fmt.Sprint("touch guests/go.", phase+1)); err != nil {
			return err
		}
		if err := s.awaitOutput(ctx, fmt.Sprint("phase ", phase+2), 1); err != nil {
			return err
		}
	}
	// Only live capture counts these bytes. It needs a userfaultfd of QEMU, which the agent gets with ptrace.
	if _, err := asUser(ctx, s.head, bundled+" job checkpoint -o json --job "+s.job+` >~/report; cat ~/report
grep -q '"taken_bytes": *[1-9]' ~/report; touch guests/go.3`); err != nil {
		return err
	}
	err := await(ctx, func() error { return s.head.do(ctx, `test -z "$(squeue --noheader)"`) })
	if err != nil {
		return err
	}
	said, err := asUser(ctx, s.head, fmt.Sprintf(`cat %s; scontrol show job %s | grep -q JobState=COMPLETED
if grep 'not final' %[1]s; then exit 1; fi
test -s native/task.%[3]d; diff -r native guests; test -z "$(ls private/jobs)"`,
		jobOutput(s.job), s.job, len(s.machines)-1))
	if err == nil {
		s.note("the job has printed:\n%s", said)
		err = s.everywhere(ctx, `! pgrep -af '[/]media/site/bundle' && ! ls /dev/shm /tmp | grep fermata`)
	}
	if err == nil {
		s.show("after two requeues, and a live checkpoint under Yama, the job has the native files, and leaves nothing")
	}
	return err
}

// awaitOutput returns when the job has printed some text so often.
func (s *site) awaitOutput(ctx context.Context, text string, count int) error {
	return await(ctx, func() error {
		said, err := s.head.run(ctx, "squeue --noheader --format=%T --jobs="+s.job+"; cat "+jobOutput(s.job))
		if err != nil || strings.Count(said, text) >= count {
			return err
		}
		err = fmt.Errorf("job %s has not printed %q %d times:\n%s", s.job, text, count, said)
		if state, _, _ := strings.Cut(said, "\n"); !strings.HasSuffix(state, "ING") { // PENDING, RUNNING or COMPLETING
			return fmt.Errorf("%w: %w", errWrong, err)
		}
		return err
	})
}

// awaitOwnGuests is awaitOutput, after which each machine must have a guest under KVM in the job's control group.
func (s *site) awaitOwnGuests(ctx context.Context, text string, count int) error {
	if err := s.awaitOutput(ctx, text, count); err != nil {
		return err
	}
	return s.everywhere(ctx, fmt.Sprintf(`pid=$(pgrep -u %s qemu)
ls -l /proc/$pid/fd | grep -q kvm-vcpu; grep -q /job_%s/ /proc/$pid/cgroup`, jobUser, s.job))
}
