package record

import (
	"testing"

	"fermata/protocol/api"
)

// A checkpoint without its base image could not be restarted, so it must not be committed.
func TestCheckImage_NeedsStoredBases(t *testing.T) {
	for kind, valid := range map[string]bool{"disk-base": true, "disk-data": false} {
		image := &api.NodeImage{
			Guests:  []*api.GuestImage{{Guest: "a", Machine: []byte("{}"), Objects: []*api.ImageObject{{Kind: kind, Name: "root", Id: make([]byte, 32)}}}},
			Reports: []*api.GuestReport{{Name: "a", Disks: []*api.DiskReport{{Name: "root", Image: "debian"}}}},
		}
		if err := CheckImage(image, []string{"a"}); (err == nil) != valid {
			t.Errorf("with an object of kind %s: %v", kind, err)
		}
	}
}
