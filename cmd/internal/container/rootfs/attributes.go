package rootfs

import (
	"archive/tar"
	"maps"
	"slices"
	"strings"
)

const attributePrefix = "SCHILY.xattr."

// namespaces has the prefixes that EROFS stores as their indexes (EROFS_XATTR_INDEX_*). The two for ACLs are whole
// names, to which attributesOf adds the dot.
var namespaces = []string{
	1: "user.", "system.posix_acl_access.", "system.posix_acl_default.", "trusted.", "lustre.", "security.",
}

// attributesOf returns the extended attributes of an entry as they follow its inode. It leaves out the labels of the
// machine that has built the image, and what would command an overlay.
func attributesOf(h *tar.Header) ([]byte, error) {
	if len(h.PAXRecords) == 0 {
		return nil, nil
	}
	kept, size := map[string]string{}, 0
	for _, key := range slices.Sorted(maps.Keys(h.PAXRecords)) {
		name, is := strings.CutPrefix(key, attributePrefix)
		if !is || name == "security.selinux" || name == "system.nfs4_acl" || strings.HasPrefix(name, "trusted.overlay.") {
			continue
		}
		if size += len(name) + len(h.PAXRecords[key]); size > maxAttributeBytes || len(name) > maxName || name == "" {
			return nil, refuse(h, "its extended attributes are too large")
		}
		if name == "system.posix_acl_access" || name == "system.posix_acl_default" {
			name += "."
		}
		kept[name] = h.PAXRecords[key]
	}
	if len(kept) == 0 {
		return nil, nil
	}
	b := []byte{0xff, 0xff, 0xff, 0xff, attributeHeadBytes - 1: 0} // no filter of names, and none is shared
	for _, name := range slices.Sorted(maps.Keys(kept)) {
		index := 1 + slices.IndexFunc(namespaces[1:], func(prefix string) bool { return strings.HasPrefix(name, prefix) })
		rest, value := name[len(namespaces[index]):], kept[name]
		b = order.AppendUint16(append(b, byte(len(rest)), byte(index)), uint16(len(value)))
		b = padded(append(append(b, rest...), value...), attributeUnit)
	}
	return b, nil
}
