package main

import (
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"fermata/cmd/internal/doctor"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
)

// TestSlurmDoctor_RunsTheHookAsSlurmUser has the real hook, and a stand-in for scontrol.
func TestSlurmDoctor_RunsTheHookAsSlurmUser(t *testing.T) {
	mustrun.Need(t, mustrun.Root)
	head, subnet := initHead(t)
	head.confine(t, "coordinator.yaml", "agent.yaml")
	head.start(t, "coordinator", "")
	top := filepath.Dir(string(head))
	host, hostErr := os.Hostname()
	nobody, userErr := user.Lookup("nobody")
	program, programErr := os.ReadFile(os.Args[0])
	if err := errors.Join(hostErr, userErr, programErr); err != nil {
		t.Fatal(err)
	}
	hook := fmt.Sprintf("#!/bin/sh\nexport %s=1\nexport FERMATA_CERTS=%s\nexport FERMATA_COORDINATOR=%s1:7410\n"+
		"exec %s/fermata slurm hook --config %s\n", playProgram, head, subnet, top, head.file("agent.yaml"))
	scontrol := fmt.Sprintf("#!/bin/sh\nprintf '%%s = %%s\\n' SLURM_VERSION 22.05.8 SlurmUser 'nobody(%s)' "+
		"SlurmctldHost %s Prolog %s/hook Epilog %[3]s/hook EpilogSlurmctld %[3]s/hook\n", nobody.Uid, host, top)
	err := errors.Join(os.Chmod(top, 0o755), os.WriteFile(top+"/fermata", program, 0o755),
		os.WriteFile(top+"/hook", []byte(hook), 0o755), os.WriteFile(top+"/scontrol", []byte(scontrol), 0o755))
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", top+":"+os.Getenv("PATH"))
	examine := func() map[string]doctor.Check {
		checks, _ := report(t, fault.Unavailable, "slurm", "doctor", "--config", head.file("agent.yaml"))
		return checks
	}

	checks := examine()
	if c := checks["EpilogSlurmctld"]; c.Status != doctor.Warn || !strings.Contains(c.Found, "operator.key") {
		t.Errorf("with a private key: %+v", c)
	}
	if c := checks["Prolog"]; c.Status != doctor.OK {
		t.Errorf("%+v", c)
	}
	if _, err := os.Stat(head.file("jobs")); err == nil {
		t.Error("the trial has admitted a job")
	}

	gid, err := strconv.Atoi(nobody.Gid)
	key := head.file("operator.key")
	err = errors.Join(err, os.Chown(key, 0, gid), os.Chmod(key, 0o640), os.Remove(head.file("agent.key")))
	if err != nil {
		t.Fatal(err)
	}
	waittest.Until(t, time.Minute, "the hook reaches the coordinator", func() bool {
		checks = examine()
		return checks["EpilogSlurmctld"].Status == doctor.OK
	})
	if c := checks["Prolog"]; c.Status != doctor.Fail || !strings.Contains(c.Found, "agent.key") {
		t.Errorf("without the agent's key: %+v", c)
	}
}
