package api

// The values of GuestSpec.Firmware.
const (
	FirmwareBIOS = "bios"
	FirmwareUEFI = "uefi"
)

// NothingToBoot begins CreateGuestsUpdate.Unbootable, and the text of the Event that passes it on.
const NothingToBoot = "nothing to boot: "
