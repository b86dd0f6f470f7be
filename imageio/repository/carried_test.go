package repository_test

import (
	"bytes"
	"io"
	"os"
	"testing"

	"fermata/imageio/basefile"
	"fermata/imageio/manifest"
	"fermata/imageio/scrub"
	"fermata/imageio/transfer"
)

// TestRefer_ImportWithBasesReadsNoOldFile imports a checkpoint with references, after its base image has changed.
func TestRefer_ImportWithBasesReadsNoOldFile(t *testing.T) {
	f := newReferring(t, nil)
	f.commit(1, nil, f.base)
	m, err := f.r.Manifest(t.Context(), "web", 1)
	f.must(err)
	m.Epoch, m.Guests[0].Files = 2, []manifest.File{
		{Path: f.base.File.Path, SizeBytes: uint64(f.base.File.Size), SHA256: f.base.File.ContentName()},
	}
	f.must(f.r.Commit(t.Context(), m))
	var export bytes.Buffer
	f.must(transfer.Export(t.Context(), f.r, "web", 2, &export, transfer.ExportOptions{Bases: &transfer.ExportBases{}}))
	f.must(os.WriteFile(f.base.File.Path, make([]byte, len(f.content)), 0o600))

	carried, err := os.Create(t.TempDir() + "/carried")
	f.must(err)
	defer func() { f.must(carried.Close()) }()
	opt := transfer.ImportOptions{Bases: &transfer.ImportBases{
		Put: func(_ basefile.File, fill func(io.WriterAt) error) error { return fill(carried) },
	}}
	other := mustCreate(t, smallConfig(newCrashFS(t, 2)))
	_, _, err = transfer.Import(t.Context(), other, bytes.NewReader(export.Bytes()), opt)
	f.must(err)
	f.restores(other, 2)
	if report, err := scrub.Check(t.Context(), other, scrub.CheckOptions{ReadData: true}); err != nil ||
		len(report.Damage)+len(report.Unverified) > 0 {
		t.Errorf("check: %+v, %v, want everything verified", report, err)
	}

	// The first repository keeps its references, which the carried file satisfies.
	if _, report, err := transfer.Import(t.Context(), f.r, &export, opt); err != nil || !report.Present {
		t.Fatalf("%+v, %v, want the checkpoint present", report, err)
	}
	f.cfg.Bases = &basefile.Local{Elsewhere: []string{carried.Name()}}
	f.restores(mustOpen(t, f.cfg, 2), 2)
}
