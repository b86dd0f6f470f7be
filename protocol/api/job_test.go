package api

import (
	"strings"
	"testing"
)

func TestJobKey_GivesEachNameAValidKeyOfItsOwn(t *testing.T) {
	long, names := strings.Repeat("a", 30), map[string]string{}
	for _, name := range []string{
		"job-sh", "job.sh", "Job.sh", "job_sh", "-job-sh", "my run (2)", "计算", "...", long + "-" + long, long + "-b" + long,
	} {
		key := JobKey(name)
		if err := CheckJobWord("key", key); err != nil || names[key] != "" {
			t.Errorf("%q has the key %q, like %q: %v", name, key, names[key], err)
		}
		names[key] = name
	}
	// Stored clusters have these names.
	if names["job-sh"] != "job-sh" || names["job-sh-cf4bc24b"] != "job.sh" {
		t.Errorf("the keys have changed: %v", names)
	}
}
