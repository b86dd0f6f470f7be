package view

import (
	"encoding/hex"
	"fmt"
	"io"

	"fermata/cmd/internal/render"
	"fermata/imageio/basefile"
)

// ImportedBases says where an import has put the base images that its export carried.
type ImportedBases struct {
	Directory string         `json:"directory"`
	Files     []ImportedBase `json:"files"`
	Note      string         `json:"note"` // what a restart needs
}

// ImportedBase describes one file of a base image.
type ImportedBase struct {
	Path         string `json:"path"`
	OriginalPath string `json:"original_path"` // where the checkpoint's guests had it
	SizeBytes    int64  `json:"size_bytes"`
	SHA256       string `json:"sha256"`
	Present      bool   `json:"present"` // the directory had it already
}

// OfImportedBase describes the copy of f at path.
func OfImportedBase(f basefile.File, path string, present bool) ImportedBase {
	return ImportedBase{
		Path: path, OriginalPath: f.Path, SizeBytes: f.Size, SHA256: hex.EncodeToString(f.SHA256[:]), Present: present,
	}
}

// OfImportedBases describes the files in dir. It returns nil if there are none.
func OfImportedBases(dir string, files []ImportedBase) *ImportedBases {
	if len(files) == 0 {
		return nil
	}
	return &ImportedBases{
		Directory: dir, Files: files,
		Note: "for a restart, the nodes must be able to read " + dir + ", and list it in allowed_paths",
	}
}

// write writes a section with one line for each file.
func (d *ImportedBases) write(w io.Writer) error {
	rows := render.NewRows("BASE IMAGE", "WAS THERE", "SIZE", "FILE")
	for _, f := range d.Files {
		rows.Add(f.OriginalPath, f.Present, render.Bytes(f.SizeBytes), f.Path)
	}
	if err := section(w, rows); err != nil {
		return err
	}
	_, err := fmt.Fprintf(w, "\n%s\n", render.Clean(d.Note))
	return err
}
