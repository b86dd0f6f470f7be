package source

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"fermata/cmd/internal/container/imagetest"
	"fermata/protocol/fault"
)

func TestChoose_PrefersTheExactTag(t *testing.T) {
	for _, c := range []struct{ all, tag, want string }{
		{"team/solver:1 solver:1", "solver:1", "solver:1"},
		{"docker.io/team/solver:1 docker.io/library/solver:1", "solver:1", "docker.io/library/solver:1"},
		{"localhost/team/solver:1 localhost/solver:1", "solver:1", "localhost/solver:1"},
		{"team/solver:latest solver:latest solver:1", "solver", "solver:latest"},
		{"solver:1 other:1", "docker.io/library/solver:1", "solver:1"},
		{"team/solver:1 mysolver:1", "solver:1", "team/solver:1"},
		{"a/solver:1 b/solver:1", "solver:1", "several images"},
	} {
		got, err := choose(strings.Fields(c.all), c.tag, func(s string) ([]string, string) { return []string{s}, s })
		if strings.Join(got, " ") != c.want && (err == nil || c.want != "several images") {
			t.Errorf("%s among %s: %q, %v", c.tag, c.all, got, err)
		}
	}
}

func writeJSON[T any](t *testing.T, l *imagetest.Layout, name string, document T) {
	data, err := json.Marshal(document)
	must(t, err)
	must(t, os.WriteFile(filepath.Join(l.Dir, name), data, 0o600))
}

// identityOf returns the error's text if the image is refused.
func identityOf(t *testing.T, name string) (string, fault.Class) {
	image, err := Open(t.Context(), name, nil)
	if err != nil {
		return err.Error(), fault.ClassOf(err)
	}
	defer func() { must(t, image.Close()) }()
	return image.Identity(), fault.None
}

// containerd exports either the index of each image, or one entry for each platform that was asked for.
func TestOpen_FindsThePlatformThatDockerSaveListsOnlyInItsIndex(t *testing.T) {
	for _, form := range []string{"nested", "flat", "flat without platforms", "both in the list"} {
		l := imagetest.NewLayout(t)
		var list []saved
		images := map[string]v1.Manifest{}
		for _, name := range []string{"team/solver:1", "solver:1"} {
			var entries []v1.Descriptor
			for _, is := range []string{"arm64", "amd64"} {
				m := l.Image(is, types.OCILayer, imagetest.Layer(name+"="+is))
				d := imagetest.Document(l, m.MediaType, m)
				if images[name] = m; form != "flat without platforms" {
					d.Platform = &v1.Platform{OS: "linux", Architecture: is}
				}
				if entries = append(entries, d); is == "arm64" || form == "both in the list" {
					list = append(list, saved{blobName(m.Config.Digest), []string{name}, []string{blobName(m.Layers[0].Digest)}})
				}
			}
			if form == "nested" {
				entries = []v1.Descriptor{imagetest.Document(l, types.OCIImageIndex, v1.IndexManifest{Manifests: entries})}
			}
			for _, d := range entries {
				d.Annotations = map[string]string{tagKey: "1", nameKey: "docker.io/library/" + name}
				if strings.Contains(name, "/") {
					d.Annotations[nameKey] = "docker.io/" + name
				}
				l.Index.Manifests = append(l.Index.Manifests, d)
			}
		}
		writeJSON(t, l, "manifest.json", list)
		writeJSON(t, l, indexFile, l.Index)
		for name, m := range images {
			if got, _ := identityOf(t, "docker-archive:"+l.Dir+":"+name); got != m.Config.Digest.Hex {
				t.Errorf("%s, %s: %s", form, name, got)
			}
		}
		for _, tag := range []string{"", ":1"} {
			if got, _ := identityOf(t, "oci:"+l.Dir+tag); !strings.Contains(got, "several images") {
				t.Errorf("%s, with the tag %q: %s", form, tag, got)
			}
		}
		if form == "nested" {
			must(t, os.Remove(l.Path(images["solver:1"].Layers[0])))
			got, class := identityOf(t, "oci:"+l.Dir+":solver:1")
			if class != fault.Mismatch || !strings.Contains(got, "--platform linux/amd64") {
				t.Errorf("with a platform that was never pulled: %s (%s)", got, class)
			}
		}
	}
}

func TestOpen_PassesOverWhatIsAttachedToAnImage(t *testing.T) {
	l := imagetest.NewLayout(t)
	m := l.Add("1", solver)
	l.Tag("latest", l.Index.Manifests[0])
	subject, other := l.Index.Manifests[0], l.Image("amd64", types.OCILayer)
	l.Tag("sha256-"+subject.Digest.Hex+".sig", imagetest.Document(l, other.MediaType, other))
	attestation, artifact := other, other
	attestation.Subject, artifact.Config.MediaType = &subject, "application/vnd.oci.empty.v1+json"
	for _, attached := range []v1.Manifest{attestation, artifact} {
		l.Index.Manifests = append(l.Index.Manifests, imagetest.Document(l, attached.MediaType, attached))
	}
	writeJSON(t, l, indexFile, l.Index)
	if got, _ := identityOf(t, l.Dir); got != m.Config.Digest.Hex {
		t.Error(got)
	}
	l.Index.Manifests = append(l.Index.Manifests, imagetest.Document(l, other.MediaType, other))
	writeJSON(t, l, indexFile, l.Index)
	if got, _ := identityOf(t, l.Dir); !strings.HasSuffix(got, "TAG: 1, latest (and it has 1 without a tag)") {
		t.Error(got)
	}
}
