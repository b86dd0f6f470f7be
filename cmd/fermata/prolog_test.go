package main

import (
	"os"
	"os/exec"
	"testing"

	"fermata/nodeagent/admission"
	"fermata/protocol/mustrun"
)

// On a node with only nss_slurm, the prolog cannot look the job's user up.
func TestSlurmHook_AdmitsAUserThatTheNodeDoesNotKnow(t *testing.T) {
	mustrun.Need(t, mustrun.Root)
	head, _ := initHead(t)
	head.confine(t, "agent.yaml")
	cmd := exec.CommandContext(t.Context(), os.Args[0],
		"slurm", "hook", "--config", head.file("agent.yaml"), "--timeout=2m")
	cmd.Env = append(os.Environ(), playProgram+"=1",
		"SLURM_SCRIPT_CONTEXT=prolog_slurmd", "SLURM_JOB_ID=7", "SLURM_JOB_UID=1234567", "SLURM_JOB_GID=7654321")
	out, err := cmd.CombinedOutput()
	j, findErr := admission.Dir(head.file("jobs")).Find("7")
	if err != nil || findErr != nil || j.UID != 1234567 || j.GID != 7654321 {
		t.Errorf("job %+v, %v; the hook says %s, %v", j, findErr, out, err)
	}
}
