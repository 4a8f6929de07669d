"""The task of the tutorial on segmentation (`flobc docs segmentation`)."""

from brain import INFERER, LOSS, build_model, open_scans
from monai.data import DataLoader

from flobc import DataSource, Splits, TorchTask, TrainSettings


def load(source: DataSource) -> Splits:
    """List the scans of all sites in the data directory. None is read here."""
    train, validation, test = (open_scans(source.directory, part) for part in ("train", "validation", "test"))
    return Splits(
        DataLoader(train),
        DataLoader(validation),
        DataLoader(test),
        groups=[scan["site"] for scan in train.data],
        validation_groups=[scan["site"] for scan in validation.data],
        test_groups=[scan["site"] for scan in test.data],
    )


settings = TrainSettings(optimizer="adam", learning_rate=0.005, batch_size=2, epochs=None, steps=60)
task = TorchTask("brain", build_model, load, settings, loss=LOSS, metrics=["dice", "iou"], inferer=INFERER)
