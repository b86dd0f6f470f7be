package manifest

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fermata/imageio/damage"
	"fermata/imageio/frame"
	"fermata/imageio/object"
)

var update = flag.Bool("update", false, "rewrite golden files")

func sample() *Manifest {
	return &Manifest{
		Cluster: "web", Epoch: 7, CreatedUnixNS: 1_000_000_007, Label: "before <upgrade>", Spec: []byte("guests: []\n"),
		FenceToken: 42, ChannelsRecorded: true, Networks: json.RawMessage(`{"outside":"allow"}`),
		Guests: []Guest{{
			Name: "a", Node: "n1", Machine: json.RawMessage(`{"cpu":"qemu64","args":"a<b"}`), Report: json.RawMessage(`{"pause_us":2300}`),
			Objects: []Object{
				{Kind: KindMemory, Name: "ram0", ID: object.Sum([]byte("ram")), SizeBytes: 2 << 30},
				{Kind: KindChannel, Name: "eth0", ID: object.Sum([]byte("frames")), SizeBytes: 1500, Count: 3},
			},
		}},
		Packs:  []string{strings.Repeat("0a", 16), strings.Repeat("0b", 16)},
		Stats:  Stats{RawBytes: 1 << 62, NonZeroBytes: 4, NewBytes: 3, StoredBytes: 2, TimingsUS: map[string]uint64{"resumed": 5, "durable": 9}},
		Report: json.RawMessage(`[1,2]`),
	}
}

func encoded(t testing.TB, m *Manifest) []byte {
	t.Helper()
	data, err := Encode(m)
	if err != nil {
		t.Fatal(err)
	}
	return data
}

func TestManifest_RoundTrip(t *testing.T) {
	data := encoded(t, sample())
	got, err := Decode(data)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(sample(), got); diff != "" {
		t.Fatalf("the decoded manifest differs (-want +got):\n%s", diff)
	}
	if IsTombstone(data) {
		t.Fatal("IsTombstone is true for a manifest")
	}
}

func TestManifest_WhiteSpaceInOpaqueFieldsDoesNotMatter(t *testing.T) {
	m := sample()
	m.Networks = json.RawMessage("{\n  \"outside\": \"allow\"\n}")
	if !bytes.Equal(encoded(t, m), encoded(t, sample())) {
		t.Fatal("white space changes the record: a repeated commit would not be recognised")
	}
}

func TestManifest_RefusesInvalidManifests(t *testing.T) {
	for name, spoil := range map[string]func(*Manifest){
		"no cluster":       func(m *Manifest) { m.Cluster = "" },
		"path in cluster":  func(m *Manifest) { m.Cluster = "../web" },
		"upper case":       func(m *Manifest) { m.Cluster = "Web" },
		"long cluster":     func(m *Manifest) { m.Cluster = strings.Repeat("a", 64) },
		"guest twice":      func(m *Manifest) { m.Guests = append(m.Guests, m.Guests[0]) },
		"nameless guest":   func(m *Manifest) { m.Guests[0].Name = "" },
		"object twice":     func(m *Manifest) { g := &m.Guests[0]; g.Objects = append(g.Objects, g.Objects[0]) },
		"unknown kind":     func(m *Manifest) { m.Guests[0].Objects[0].Kind = "tape" },
		"object has no id": func(m *Manifest) { m.Guests[0].Objects[0].ID = object.ID{} },
		"too large":        func(m *Manifest) { m.Guests[0].Objects[0].SizeBytes = 1 << 60 },
		"pack twice":       func(m *Manifest) { m.Packs[1] = m.Packs[0] },
		"pack is a path":   func(m *Manifest) { m.Packs[0] = "../../../../etc/passwd0000000000" },
		"long label":       func(m *Manifest) { m.Label = strings.Repeat("x", 257) },
		"not JSON":         func(m *Manifest) { m.Guests[0].Machine = json.RawMessage("{") },
	} {
		m := sample()
		spoil(m)
		if _, err := Encode(m); err == nil {
			t.Errorf("%s: the manifest was encoded, want an error", name)
		}
	}
}

func TestManifest_FlippedByteIsDamage(t *testing.T) {
	data := encoded(t, sample())
	rng := rand.New(rand.NewPCG(5, 6))
	for i := range data {
		bad := bytes.Clone(data)
		bad[i] ^= byte(1 + rng.IntN(255))
		if _, err := Decode(bad); !errors.Is(err, damage.ErrCorrupt) {
			t.Fatalf("byte %d changed: %v, want damage", i, err)
		}
	}
}

func TestManifest_UnknownFieldIsIgnored(t *testing.T) {
	data, err := manifestKind(1).Encode([]byte(`{"cluster":"web","epoch":1,"guests":[],"packs":[],"colour":"red"}`))
	if err != nil {
		t.Fatal(err)
	}
	if m, err := Decode(data); err != nil || m.Cluster != "web" {
		t.Fatalf("%+v, %v", m, err)
	}
}

func TestManifest_NewerVersionIsRefused(t *testing.T) {
	data, err := manifestKind(newestVersion + 1).Encode([]byte("whatever it may be"))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Decode(data); !errors.Is(err, frame.ErrNewerFormat) {
		t.Fatalf("%v, want ErrNewerFormat", err)
	}
}

func TestTombstone_RoundTrip(t *testing.T) {
	want := Tombstone{Cluster: "web", Epoch: 9, Verdict: Aborted, Reason: "n2 is silent"}
	data, err := EncodeTombstone(want)
	if err != nil {
		t.Fatal(err)
	}
	got, err := DecodeTombstone(data)
	if err != nil || got != want || !IsTombstone(data) {
		t.Fatalf("%+v, %v", got, err)
	}
}

func TestTombstone_AcceptsAnyReason(t *testing.T) {
	for _, reason := range []string{strings.Repeat("ü", 5000), "\xff\xfe", "a\x00b"} {
		if _, err := EncodeTombstone(Tombstone{Cluster: "web", Verdict: Aborted, Reason: reason}); err != nil {
			t.Errorf("reason %.10q: %v", reason, err)
		}
	}
}

// TestRecords_Format1 checks that records are encoded as in the stored files
// of format 1.
func TestRecords_Format1(t *testing.T) {
	tomb, err := EncodeTombstone(Tombstone{Cluster: "web", Epoch: 8, Verdict: Deleted, Reason: "retention"})
	if err != nil {
		t.Fatal(err)
	}
	wantGolden(t, filepath.Join("format1", "manifest"), encoded(t, sample()))
	wantGolden(t, filepath.Join("format1", "tombstone"), tomb)
}

// TestManifest_Version2 checks the record of a manifest that lists the content of a disk. Readers of
// version 1 must refuse it, because they do not know such images.
func TestManifest_Version2(t *testing.T) {
	m := sample()
	m.Guests[0].Objects = append(m.Guests[0].Objects,
		Object{Kind: KindDiskData, Name: "root", ID: object.Sum([]byte("data")), SizeBytes: 8 << 30},
		Object{Kind: KindDiskMap, Name: "root", ID: object.Sum([]byte("map")), SizeBytes: 16 << 10})
	wantVersion(t, m, 2)
}

func wantVersion(t *testing.T, m *Manifest, version uint32) {
	t.Helper()
	data := encoded(t, m)
	wantGolden(t, fmt.Sprintf("version%d/manifest", version), data)
	if _, err := manifestKind(version - 1).Decode(data); !errors.Is(err, frame.ErrNewerFormat) {
		t.Errorf("a reader of the version before gets %v, want ErrNewerFormat", err)
	}
	got, err := Decode(data)
	if diff := cmp.Diff(m, got); err != nil || diff != "" {
		t.Errorf("the decoded manifest differs (-want +got): %v\n%s", err, diff)
	}
}

// Earlier readers must not take a base image for damage, or they would let operators delete it.
func TestManifest_Version3(t *testing.T) {
	m := sample()
	m.Guests[0].Objects = append(m.Guests[0].Objects, Object{Kind: KindDiskBase, Name: "root", ID: object.Sum([]byte("base")), SizeBytes: 8 << 30})
	wantVersion(t, m, 3)
}

// wantGolden compares a record with a file below testdata.
func wantGolden(t *testing.T, name string, data []byte) {
	t.Helper()
	golden := filepath.Join("testdata", name)
	if *update {
		if err := os.MkdirAll(filepath.Dir(golden), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(golden, data, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(golden)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(data, want) {
		t.Errorf("%s has changed:\n%q\nwant\n%q", name, data, want)
	}
}

func FuzzDecode(f *testing.F) {
	data, err := manifestKind(1).Decode(encoded(f, sample()))
	if err != nil {
		f.Fatal(err)
	}
	f.Add(data)
	f.Add([]byte(`{}`))
	f.Add([]byte(`{"cluster":"a","guests":null,"packs":[]}`))
	f.Fuzz(func(t *testing.T, body []byte) {
		// Frame the body here: the digest would reject nearly every mutation.
		data, err := manifestKind(1).Encode(body)
		if err != nil {
			return
		}
		m, err := Decode(data)
		if err != nil {
			return
		}
		if _, err := Encode(m); err != nil {
			t.Fatalf("a decoded manifest cannot be encoded: %v", err)
		}
	})
}
