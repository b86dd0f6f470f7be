package container

import (
	"crypto/rand"
	"fmt"
	"os"
	"strings"
	"testing"

	"fermata/coordinator/spec"
	"fermata/internal/provenance"
)

func TestLastingName_DependsOnNeitherDirectoryNorTag(t *testing.T) {
	t.Chdir(t.TempDir())
	dir, _ := os.Getwd()
	for name, want := range map[string]string{
		"a.sif": dir + "/a.sif", "oci:a:1": "oci:" + dir + "/a:1", "docker-archive:///a.tar": "docker-archive:///a.tar",
		"docker://localhost:5000/a:1": "docker://localhost:5000/a:1@sha256:ab",
		"docker-daemon://a:1":         "docker-daemon://sha256:ab",
		"docker://a@sha256:cd":        "docker://a@sha256:cd",
	} {
		if got, err := lastingName(name, "ab"); got != want || err != nil {
			t.Errorf("%s becomes %s, %v; want %s", name, got, err, want)
		}
	}
}

func TestRecord_NeverMakesASpecificationTooLarge(t *testing.T) {
	for _, c := range []struct{ guests, equal, sourceBytes, recipeBytes, sources, recipes int }{
		{4, 2, 100, 1000, 4, 2}, {400, 400, 3000, 1000, 1, 1}, {40, 1, 100, 40_000, 40, 0}, {400, 1, 3000, 1, 0, 0},
		{1, 1, 100, 60_000, 1, 0},
	} {
		s, err := spec.Decode("", fmt.Appendf(nil,
			"{name: a, guests: [{count: %d, prefix: g, memory: 1GiB, kernel: /k, cloud_init: true}]}", c.guests))
		if err != nil {
			t.Fatal(err)
		}
		r := provenance.Record{Source: strings.Repeat("${", c.sourceBytes/2), Recipe: make([]byte, c.recipeBytes)}
		_, _ = rand.Read(r.Recipe)
		var all []recorded
		for i := range s.Guests {
			s.Guests[i].CloudInit = &spec.CloudInit{User: "container"}
			all = append(all, recorded{&s.Guests[i], r, i%c.equal == 0})
		}
		whole := record(s, all)
		written, _ := s.Encode()
		if s, _, err = spec.Sent(written); err != nil {
			t.Fatalf("%+v: %v", c, err)
		}
		var sources, recipes int
		for _, g := range s.Guests {
			got := provenance.Parse(g.CloudInit.UserData)
			if got.Source == r.Source {
				sources++
			}
			recipes += len(got.Recipe) / c.recipeBytes
		}
		if sources != c.sources || recipes != c.recipes || whole != (recipes > 0) {
			t.Errorf("%+v: %d sources and %d recipes; whole: %t", c, sources, recipes, whole)
		}
	}
}
