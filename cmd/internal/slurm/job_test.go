package slurm

import "testing"

func TestJobOf_NamesTheJobItself(t *testing.T) {
	for _, c := range []struct{ id, array, ref, origin string }{
		{"17", "", "17", "alpha"},
		{"17", "5", "17", "alpha"}, // a task, or a job that a task has submitted
		{"5", "5", "5_2", "alpha"}, // the ID alone would mean the whole array
		{"67108881", "", "67108881", ""},
	} {
		env := map[string]string{
			"SLURM_JOB_ID": c.id, "SLURM_ARRAY_JOB_ID": c.array, "SLURM_ARRAY_TASK_ID": "2", "SLURM_CLUSTER_NAME": "alpha",
		}
		j, err := JobOf(func(name string) string { return env[name] })
		if err != nil || j.ref != c.ref || j.Origin != c.origin {
			t.Errorf("%+v: job %s of %q, %v", c, j.ref, j.Origin, err)
		}
	}
}
