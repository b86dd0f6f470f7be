package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
)

// jobUser is an ordinary user, whom only the name service knows (scripts/root.sh).
const jobUser = "alice"

// slurmScript configures Slurm as a site has it before Fermata. Its limits are generous, because the
// machines are slow.
const slurmScript = `cat >/etc/slurm/slurm.conf <<END
ClusterName=site
SlurmctldHost=head
SlurmUser=slurm
StateSaveLocation=/var/lib/slurm/slurmctld
SlurmdSpoolDir=/var/lib/slurm/slurmd
SlurmctldPidFile=/run/slurmctld.pid
SlurmdPidFile=/run/slurmd.pid
SlurmdParameters=config_overrides
ProctrackType=proctrack/cgroup
TaskPlugin=task/cgroup
SelectType=select/cons_tres
SelectTypeParameters=CR_Core_Memory
DefMemPerNode=1024
ReturnToService=2
MessageTimeout=60
BatchStartTimeout=120
AuthInfo=cred_expire=30
SchedulerParameters=sched_interval=5
NodeName=%s CPUs=1 RealMemory=2048
PartitionName=main Nodes=ALL Default=YES
END
printf 'ConstrainRAMSpace=yes\n' >/etc/slurm/cgroup.conf
printf '[Login]\nUserStopDelaySec=0\n' >/etc/systemd/logind.conf
systemctl kill --signal=HUP systemd-logind
systemctl start munge
`

// startSlurm returns when all nodes are idle. Before that, they run a script that may change slurm.conf.
func (s *site) startSlurm(ctx context.Context, script string) error {
	nodes := strings.Join(hostNames[:len(s.machines)], ",")
	if err := s.everywhere(ctx, fmt.Sprintf(slurmScript, nodes)+script); err != nil {
		return err
	}
	if err := s.head.do(ctx, "systemctl start slurmctld"); err != nil {
		return err
	}
	if err := s.everywhere(ctx, "systemctl start slurmd"); err != nil {
		return err
	}
	return await(ctx, func() error { return s.head.do(ctx, `test "$(sinfo --noheader --format=%T)" = idle`) })
}

func (s *site) installSlurm(ctx context.Context) error {
	if err := s.startSlurm(ctx, s.manual[slurmHook]); err != nil {
		return err
	}
	if err := s.everywhere(ctx, s.manual[slurmDoctor]); err != nil {
		return err
	}
	s.show("Slurm with cgroup v2 is set up by docs/slurm.md; its doctor agrees")
	return nil
}

// asUser logs the user in to a machine, runs a script in her shared directory, and logs her out.
func asUser(ctx context.Context, m *machine, script string) (string, error) {
	login, err := m.logIn(ctx, jobUser)
	if err != nil {
		return "", err
	}
	defer login.Close()
	return m.runIn(ctx, login, "cd /shared/"+jobUser+"\n"+script)
}

func (s *site) runJob(ctx context.Context) error {
	if err := s.head.do(ctx, fmt.Sprintf("install -d -o %[1]s -g %[1]s /shared/%[1]s", jobUser)); err != nil {
		return err
	}
	id, err := asUser(ctx, s.head, fmt.Sprintf("%scat >job.sh <<'END'\n%sEND\nsbatch --parsable --nodes=%d job.sh",
		writeSpec(clusterName), s.manual[slurmJob], len(s.machines)))
	if err != nil {
		return err
	}
	if err := s.leadJob(ctx, id); err != nil {
		said, _ := s.head.run(context.WithoutCancel(ctx), "grep -v ' FERMATA ' "+jobOutput(id)) // if there is any
		return fmt.Errorf("%w\nthe job has printed:\n%s", err, said)
	}
	return nil
}

func jobOutput(id string) string { return "/shared/" + jobUser + "/slurm-" + id + ".out" }

func (s *site) leadJob(ctx context.Context, id string) error {
	cluster := "job-2000-" + id
	if err := s.awaitAttempt(ctx, id, 0); err != nil {
		return err
	}
	if _, err := s.awaitWork(ctx, cluster, 1); err != nil {
		return err
	}
	if _, err := s.guestsIn(ctx, "job_"+id, jobUser); err != nil {
		return err
	}
	s.show("the guests of a job run under KVM, in its control group, as a user who is not in /etc/passwd")

	// The file shows when logind has removed what the user owns in /dev/shm (RemoveIPC in logind.conf(5)).
	err := s.each(ctx, func(ctx context.Context, m *machine) error {
		if _, err := asUser(ctx, m, "touch /dev/shm/witness"); err != nil {
			return err
		}
		return await(ctx, func() error { return m.do(ctx, "test ! -e /dev/shm/witness") })
	})
	if err != nil {
		return err
	}

	// The limit can be set only now, because nobody knows how long the guests take to boot. The job looks at
	// it once a minute, which leaves at least 50 seconds for the last checkpoint.
	if err := s.head.do(ctx, "scontrol update JobId="+id+" EndTime=now+110"); err != nil {
		return err
	}
	if err := s.awaitAttempt(ctx, id, 1); err != nil {
		return err
	}
	if err := s.awaitContinued(ctx, cluster); err != nil {
		return err
	}
	s.show("after a logout of its user and its time limit, the job continues: nothing is lost")

	if err := s.head.do(ctx, "scancel "+id); err != nil {
		return err
	}
	return await(ctx, func() error {
		return errors.Join(s.everywhere(ctx, "! pgrep qemu"),
			s.head.do(ctx, `test "$(sinfo --noheader --format=%T)" = idle`))
	})
}

// awaitAttempt returns when a job runs after a number of requeues.
func (s *site) awaitAttempt(ctx context.Context, id string, requeues int) error {
	return await(ctx, func() error {
		line, err := s.head.run(ctx, "squeue --noheader --states=all --Format=State,RestartCnt,Reason:60 --jobs="+id)
		if err != nil {
			return err
		}
		var state string
		var count int
		if _, err := fmt.Sscan(line, &state, &count); err != nil {
			return fmt.Errorf("read %q: %w", line, err)
		}
		switch {
		case state == "RUNNING" && count >= requeues:
			return nil
		case state == "FAILED" || state == "TIMEOUT" || state == "COMPLETED" || strings.Contains(line, "held"):
			return fmt.Errorf("%w: job %s is %s", errWrong, id, line)
		}
		return fmt.Errorf("job %s is %s", id, line)
	})
}
