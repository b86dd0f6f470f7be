package main

import (
	"bytes"
	"testing"

	"fermata/experiments/result"
	"fermata/protocol/mustrun"
)

func TestRun_UsualEndings(t *testing.T) {
	wantNoFindings(t, "-scenarios=requeue,cancel,failure,too large,doctor,strict")
}

// TestLong_Slurm adds keys, two users, preemption, PBS and LSF. It takes about 3 minutes.
func TestLong_Slurm(t *testing.T) { wantNoFindings(t, "-quick") }

// TestLong_JobResults has the jobs that run a script in their guests. It takes about 5 minutes.
func TestLong_JobResults(t *testing.T) {
	wantNoFindings(t, "-scenarios=results,results left,guest resets,node leaves")
}

// TestLong_JobFromSIF needs Apptainer. It takes about 6 minutes.
func TestLong_JobFromSIF(t *testing.T) { wantNoFindings(t, "-scenarios=sif") }

// TestLong_JobBinds has changed inputs, files so far and --deliver. It takes about 3 minutes.
func TestLong_JobBinds(t *testing.T) { wantNoFindings(t, "-scenarios=binds") }

// TestLong_JobFromCloudImage takes about 6 minutes.
func TestLong_JobFromCloudImage(t *testing.T) { wantNoFindings(t, "-scenarios=cloud image") }

// TestLong_RootlessQuickJobs takes about 1 minute.
func TestLong_RootlessQuickJobs(t *testing.T) {
	wantNoFindings(t, "-rootless", "-scenarios=key,unshared,too small")
}

// TestLong_RootlessJobs has jobs that share the nodes, and no installation. It takes about 6 minutes.
func TestLong_RootlessJobs(t *testing.T) {
	wantNoFindings(t, "-rootless", "-scenarios=walltime,suspend,deliver,two users,steps,no environment,memory,array")
}

// TestLong_RootlessFaults has jobs that lose their nodes, and no installation. It takes about 9 minutes.
func TestLong_RootlessFaults(t *testing.T) {
	wantNoFindings(t, "-rootless", "-scenarios=preemption,node dies,killed,old attempt")
}

func wantNoFindings(t *testing.T, choice ...string) {
	mustrun.Need(t, mustrun.QEMU, mustrun.UFFD, mustrun.FUSE, mustrun.Slurm, mustrun.Etcd, mustrun.GuestImage)
	var out bytes.Buffer
	if err := run(t.Context(), append(choice, "-o", "json", "-guest-dir", mustrun.GuestDir(t), "-configs", "../../configs"), &out, t.Output()); err != nil {
		t.Fatal(err)
	}
	doc, err := result.Decode[row](&out)
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range doc.Rows {
		if r.Finding != "" {
			t.Errorf("%s: %s", r.Scenario, r.Finding)
		}
	}
}
