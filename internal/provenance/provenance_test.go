package provenance_test

import (
	"errors"
	"fmt"
	"io/fs"
	"reflect"
	"strings"
	"testing"

	"fermata/internal/provenance"
	"fermata/internal/userdata"
	"fermata/protocol/fault"
)

func FuzzRecord_SurvivesAsUserData(f *testing.F) {
	f.Add("oci:/a b/\"c\"\n# recipe x\xff:1", []byte{0, 1, 2})
	f.Fuzz(func(t *testing.T, source string, recipe []byte) {
		provenance.Parse(provenance.Record{}.UserData() + source)
		want := provenance.Record{Source: source, Recipe: append(recipe[:len(recipe):len(recipe)], 0)}
		data := want.UserData()
		if got := provenance.Parse(data); !reflect.DeepEqual(got, want) || userdata.Check(data) != nil {
			t.Errorf("%q gives %q; %v", data, got, userdata.Check(data))
		}
	})
}

func TestExplain_NamesTheRemedyOnlyForTheCache(t *testing.T) {
	image := "/c/7/" + strings.Repeat("a", 64) + "/root"
	missing := func(path string) error {
		return fault.Wrap(fault.Invalid, &fs.PathError{Op: "open", Path: path, Err: fs.ErrNotExist}, "")
	}
	data := provenance.Record{Source: "/my a.sif"}.UserData()
	g := provenance.Guest{Image: image, Kernel: "/c/7/k", Initrd: "/c/7/i", UserData: data}
	for _, c := range []struct {
		guest provenance.Guest
		err   error
		want  string // empty: the error stays
	}{
		{g, errors.Join(missing("/c/7/i"), missing(image)), "has lost " + image + ", /c/7/i; its image came from " +
			"/my a.sif; to bring all back, run `fermata container refill sim@3`"},
		{g, fault.New(fault.Mismatch, "%s has changed", image), "has changed; its image came from /my a.sif"},
		{provenance.Guest{Image: image}, missing(image), "`fermata container refill sim@3 --from SOURCE`"},
		{provenance.Guest{Image: image, UserData: data, InJob: true}, missing(image), "'/my a.sif' --restore " + image},
		{g, missing("/data.raw"), ""},
		{g, fmt.Errorf("open %s: %w", image, fs.ErrPermission), ""},
		{provenance.Guest{Image: "/vm/root"}, missing("/vm/root"), ""},
	} {
		got := c.guest.Explain(c.err, "sim@3")
		if !strings.Contains(got.Error(), c.want) || (c.want == "") != (got.Error() == c.err.Error()) ||
			fault.ClassOf(got) != fault.ClassOf(c.err) {
			t.Errorf("%v becomes %v, want %q", c.err, got, c.want)
		}
	}
}
