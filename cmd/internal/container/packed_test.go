package container_test

import (
	"archive/tar"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"

	"fermata/cmd/internal/container/imagetest"
	"fermata/protocol/mustrun"
)

// Linux and fsck.erofs accept an image whose small files are packed, and Linux finds there what umoci unpacks.
func TestPull_PacksSmallFiles(t *testing.T) {
	mustrun.Need(t, mustrun.Containers, mustrun.Loop)
	all, random := layers(), rand.New(rand.NewPCG(2, 2))
	all[0] = slices.DeleteFunc(all[0], func(e imagetest.Entry) bool { return strings.HasPrefix(e.Name, "more/") })
	small := imagetest.Layer("small/ small/+=1 small/.-=2 small/.0=3")
	for _, i := range random.Perm(17_000) { // more than are sorted at a time
		e := imagetest.Layer(fmt.Sprint("small/", i))[0]
		switch {
		case i%3 > 0:
			e.Typeflag, e.Linkname = tar.TypeLink, "small/+"
		case i%90 == 0:
			e.Uid, e.PAXRecords = i*9, map[string]string{"SCHILY.xattr.user.a": strings.Repeat("v", 1+random.IntN(3000))}
			fallthrough
		default:
			e.Content = strings.Repeat(fmt.Sprint(i), 4100)[:random.IntN([]int{50, 50, 300, 300, 4100}[i%5])]
		}
		small = append(small, e)
	}
	l := imagetest.NewLayout(t)
	l.Add("v1", append([][]imagetest.Entry{small}, all...)...)
	path, err := pull(t, l.Dir)
	must(t, err)
	if info, err := os.Stat(path); err != nil || info.Size() > 16<<20 {
		t.Errorf("it is not packed: %+v, %v", info, err)
	}
	run(t, "fsck.erofs", "--extract", path)
	compareWithUmoci(t, l.Dir+":v1", path, 17_000)
}
