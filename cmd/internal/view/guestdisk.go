package view

import (
	"io"

	"fermata/cmd/internal/render"
	"fermata/protocol/api"
)

// GuestDisk describes a disk in a checkpoint.
type GuestDisk struct {
	Name      string `json:"name"`
	SizeBytes uint64 `json:"size_bytes"` // as the guest sees the disk
	DataBytes uint64 `json:"data_bytes"` // data that is not in the base image
	Image     string `json:"image"`      // name that the base image had in the repository, or empty
	Path      string `json:"path"`       // base image outside the repository, or empty
	ReadOnly  bool   `json:"read_only"`
}

// ofDiskReports keeps the order of the disks, which is the one that the guest sees.
func ofDiskReports(reports []*api.DiskReport) []GuestDisk {
	disks := []GuestDisk{}
	for _, d := range reports {
		disks = append(disks, GuestDisk{
			Name: d.GetName(), SizeBytes: d.GetSizeBytes(), DataBytes: d.GetDataBytes(),
			Image: d.GetImage(), Path: d.GetPath(), ReadOnly: d.GetReadOnly(),
		})
	}
	return disks
}

// writeDisks writes a section with the disks of all guests, if they have any.
func writeDisks[G any](w io.Writer, guests []G, of func(G) (name string, disks []GuestDisk)) error {
	rows, count := render.NewRows("GUEST", "DISK", "SIZE", "DATA", "BASE"), 0
	for _, g := range guests {
		name, disks := of(g)
		count += len(disks)
		for _, d := range disks {
			data, base := render.Bytes(d.DataBytes), d.Path
			if d.ReadOnly {
				data = "read-only"
			}
			if d.Image != "" {
				base = "image " + d.Image
			}
			rows.Add(name, d.Name, render.Bytes(d.SizeBytes), data, base)
		}
	}
	if count == 0 {
		return nil
	}
	return section(w, rows)
}
