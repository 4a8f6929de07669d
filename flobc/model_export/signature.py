"""Sign the folder of an exported model, so that OpenSSF's ``model_signing verify`` can check it.

The signature covers every file, and so also the manifest with the block's certificate.
"""

from pathlib import Path

from flobc.errors import UsageError

SIGNATURE = "model.sig"


def sign_folder(directory: Path, key: Path) -> None:
    """Sign all files in ``directory`` with the elliptic-curve key in the PEM file ``key``, and write ``model.sig``.

    Raises:
        UsageError: The key cannot be used.
    """
    from model_signing import hashing, signing  # noqa: PLC0415 - an optional package

    try:
        config = signing.Config().use_elliptic_key_signer(private_key=key)
    except (OSError, ValueError, TypeError) as error:
        raise UsageError(
            f"The key in {key} cannot sign a model ({error}). Use a PEM file with an EC key without password, such as: "
            "openssl ecparam -name prime256v1 -genkey -noout -out key.pem"
        ) from error

    config.set_hashing_config(hashing.Config().set_ignored_paths(paths=[SIGNATURE]))
    config.sign(directory, directory / SIGNATURE)
