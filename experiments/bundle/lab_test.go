package main_test

import (
	"os"
	"path/filepath"
	"testing"

	"fermata/internal/bundled"
)

const campaign = `spec:
  name: trial
  guests: [{name: g1, memory: 128MiB, accel: tcg, container: {image: /image.sif, command: [sh], user: root}}]
ready: [{run: "true"}]
load: [{type: echo up$((1+1)), expect: ^up2}]
plans: [{name: pause, faults: [{kind: pause, guests: g1, when: ^up2, for: 1s}]}]
checks: [{name: on the host, host: echo checked >checked}]
`

// labScript runs in the bundle's shell. UEFI finds nothing on the disk, and says so.
const labScript = `PATH=$1/bin
trap 'fermata lab stop --yes >&2' EXIT
fermata up box --container /image.sif --accel tcg --memory 128MiB -- sleep infinity >&2
fermata exec box/g1 -- sh -c 'echo before >/file'
fermata checkpoint box >&2
fermata exec box/g1 -- sh -c 'echo after >/file'
fermata rollback box >&2
fermata exec box/g1 -- cat /file
fermata down box >&2

fermata campaign run campaign.yaml >&2
cat checked

fermata image add empty disk >&2
fermata up uefi --image empty --firmware uefi --accel tcg --memory 128MiB --wait=false >&2
until fermata cluster console uefi g1 >console || exit; grep -q BdsDxe console; do sleep 1; done
echo UEFI`

// TestLong_BundleLab uses a lab as an ordinary user who has only the bundle. It takes about 2 minutes.
func TestLong_BundleLab(t *testing.T) {
	b := newBare(t)
	disk := make([]byte, 1<<20)
	disk[450], disk[510], disk[511] = 0xef, 0x55, 0xaa // an MBR with a system partition for UEFI
	must(t, os.WriteFile(b.root+"/home/disk", disk, 0o644))
	must(t, os.WriteFile(b.root+"/home/campaign.yaml", []byte(campaign), 0o644))
	said, err := b.command(t, filepath.Join(b.bundle, bundled.Dir, string(bundled.Sh)), "-ec", labScript, "sh",
		b.bundle).Output()
	if want := "before\nchecked\nUEFI\n"; string(said) != want || err != nil {
		t.Errorf("the script has printed %q, want %q: %v", said, want, err)
	}
}
