package job

import (
	"strings"
	"testing"
)

func TestConcealer_HidesOnlyTheNamesOfOtherClusters(t *testing.T) {
	const epoch, pack = "00000000000000000003", "0123456789abcdef0123456789abcdef"
	c := concealer{uid: 1000, known: []byte("name: mine")}
	for _, form := range []string{
		"sweep: outcome of NAME@3: damaged",
		"claim of NAME@12",
		"guest g of cluster NAME has failed",
		"epochs of NAME: list: open /repo/clusters/NAME: permission denied",
		"read /repo/claims/NAME/" + epoch + ".0123.claim: input/output error",
		"remove /repo/clusters/NAME/.bury." + epoch + ".0123.tmp: read-only",
		"stat /repo/packs/01/" + pack + ".NAME." + epoch + ".pack.tmp: timeout",
	} {
		for name, shown := range map[string]string{
			"payroll": concealed, "job-1001-sim": concealed, "job-1000-sim": "job-1000-sim", "mine": "mine",
		} {
			got := c.text(strings.ReplaceAll(form, "NAME", name))
			if want := strings.ReplaceAll(form, "NAME", shown); got != want {
				t.Errorf("%q, want %q", got, want)
			}
		}
	}
	for _, text := range []string{
		"the cluster was busy for a whole interval", "ssh root@10.0.0.1 has failed", "open /home/clusters/a/b.img: no",
		"image of -debian@1 is damaged",
	} {
		if got := c.text(text); got != text {
			t.Errorf("%q, want %q", got, text)
		}
	}
}
