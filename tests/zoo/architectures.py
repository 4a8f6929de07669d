"""Models as people bring them, tiny, from the packages that they come from: each a task with data it can learn.

A package is imported by the function that builds its model, so one that is not installed spoils only its own tests.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn import functional
from torch.nn.utils import prune

from flobc.learning.frameworks.pytorch.objectives import Objective
from flobc.learning.frameworks.pytorch.task import TorchTask
from flobc.learning.task_api.task import Task, TrainSettings
from tests.support.monai import import_monai
from tests.zoo import data

ADAM = TrainSettings(optimizer="adam", learning_rate=0.003, batch_size=16, epochs=2)
SGD = TrainSettings(learning_rate=0.05, batch_size=16, epochs=2)


@dataclass(frozen=True)
class Architecture:
    """A task to be made, the package that its model is from, and whether ``make test`` tries it too."""

    package: str
    what: str
    build_task: Callable[[], Task]
    always: bool = False
    measure: str = "accuracy"
    """By which of an evaluation's numbers it is compared."""
    rounds: int = 4

    @property
    def module(self) -> str:
        """What the package is imported as."""
        names = {"pytorch-tabnet": "pytorch_tabnet", "pykan": "kan", "scikit-learn": "sklearn"}
        return names.get(self.package, self.package.replace("-", "_"))


ZOO: dict[str, Architecture] = {}


def show(package: str, what: str, **more: Any) -> Callable[[Callable[[], Task]], Callable[[], Task]]:
    """Put the task that a function makes into the zoo, under the function's name."""

    def add(build_task: Callable[[], Task]) -> Callable[[], Task]:
        ZOO[build_task.__name__] = Architecture(package, what, build_task, **more)
        return build_task

    return add


class Apply(nn.Module):
    """A module with a forward pass of its own: for models whose inputs or outputs want a line of code."""

    def __init__(self, forward: Callable[..., Any], **parts: nn.Module) -> None:
        super().__init__()
        for name, part in parts.items():
            setattr(self, name, part)
        self._forward = forward

    def forward(self, *inputs: Tensor, **named: Tensor) -> Any:
        return self._forward(self, *inputs, **named)


def _close(answers: Tensor, labels: Tensor) -> Tensor:
    return (answers - labels).abs() < 0.5


# plain torch


@show("torch", "perceptron with BatchNorm on raw columns", always=True, rounds=8)
def batch_norm_on_raw_columns() -> Task:
    def build() -> nn.Module:
        return nn.Sequential(nn.BatchNorm1d(8), nn.Linear(8, 16), nn.ReLU(), nn.Dropout(0.1), nn.Linear(16, 3))

    return TorchTask("columns", build, data.load_table(scale=80.0, offset=9_000.0), ADAM)


@show("torch", "regression on targets from 50 to 350", always=True, measure="loss")
def regression() -> Task:
    def build() -> nn.Module:
        return nn.Sequential(nn.Linear(6, 32), nn.ReLU(), nn.Linear(32, 1))

    settings = TrainSettings(optimizer="adam", learning_rate=0.03, batch_size=16, epochs=8)
    return TorchTask("regression", build, data.load_numbers(), settings, loss="mse")


@show("torch", "LSTM of two layers with dropout", always=True, measure="loss")
def lstm() -> Task:
    def build() -> nn.Module:
        cells = nn.LSTM(1, 24, num_layers=2, dropout=0.1, batch_first=True)
        head = nn.Linear(24, 4)
        return Apply(lambda self, x: self.head(self.cells(x)[0][:, -1]), cells=cells, head=head)

    settings = TrainSettings(optimizer="adam", learning_rate=0.01, batch_size=16, epochs=3)
    return TorchTask("lstm", build, data.load_series(), settings, loss="mse")


@show("torch", "bidirectional GRU over embeddings")
def gru() -> Task:
    def build() -> nn.Module:
        parts = {
            "embed": nn.Embedding(40, 16, padding_idx=0),
            "cells": nn.GRU(16, 16, bidirectional=True, batch_first=True),
            "head": nn.Linear(32, 3),
        }
        return Apply(lambda self, tokens, mask: self.head(self.cells(self.embed(tokens))[0].amax(1)), **parts)

    return TorchTask("gru", build, data.load_texts(tokens="tokens", mask="mask"), ADAM)


@show("torch", "TransformerEncoder with dropout and a padding mask", always=True)
def transformer_encoder() -> Task:
    def build() -> nn.Module:
        layer = nn.TransformerEncoderLayer(16, 2, 32, dropout=0.1, batch_first=True)

        def forward(self: Any, input_ids: Tensor, attention_mask: Tensor) -> Tensor:
            hidden = self.encoder(self.embed(input_ids), src_key_padding_mask=attention_mask == 0)
            mask = attention_mask.unsqueeze(2).float()
            return self.head((hidden * mask).sum(1) / mask.sum(1))

        parts = {"embed": nn.Embedding(40, 16), "encoder": nn.TransformerEncoder(layer, 2), "head": nn.Linear(16, 3)}
        return Apply(forward, **parts)

    return TorchTask("encoder", build, data.load_texts(), ADAM)


@show("torch", "variational autoencoder, which draws while it is scored too", always=True, measure="loss")
def variational_autoencoder() -> Task:
    def forward(self: Any, x: Tensor) -> tuple[Tensor, Tensor]:
        mean, logarithm = self.encode(x).chunk(2, 1)
        drawn = mean + torch.randn_like(mean) * (logarithm / 2).exp()
        divergence = 0.5 * (mean**2 + logarithm.exp() - logarithm - 1).sum(1).mean()
        return functional.mse_loss(self.decode(drawn), x) + 0.01 * divergence, drawn

    def build() -> nn.Module:
        encode = nn.Sequential(nn.Linear(8, 32), nn.ReLU(), nn.Linear(32, 8))
        return Apply(forward, encode=encode, decode=nn.Sequential(nn.Linear(4, 32), nn.ReLU(), nn.Linear(32, 8)))

    objective = Objective(lambda found, labels: found[0])
    return TorchTask("vae", build, data.load_table(), ADAM, loss=objective)


@show("torch", "lazy layers", always=True)
def lazy_layers() -> Task:
    def build() -> nn.Module:
        return nn.Sequential(nn.LazyConv2d(8, 3), nn.ReLU(), nn.Flatten(), nn.LazyLinear(3))

    return TorchTask("lazy", build, data.load_images(size=8), ADAM)


@show("torch", "spectral norm as a parametrization")
def spectral_norm() -> Task:
    def build() -> nn.Module:
        norm = nn.utils.parametrizations.spectral_norm
        return nn.Sequential(norm(nn.Linear(8, 32)), nn.ReLU(), norm(nn.Linear(32, 3)))

    return TorchTask("spectral", build, data.load_table(), ADAM)


@show("torch", "half of the first layer pruned")
def pruned() -> Task:
    def build() -> nn.Module:
        model = nn.Sequential(nn.Linear(8, 64), nn.ReLU(), nn.Linear(64, 3))
        prune.random_unstructured(model[0], "weight", amount=0.5)
        return model

    return TorchTask("pruned", build, data.load_table(), ADAM)


@show("torch", "complex weights in the frequency domain", measure="loss")
def complex_weights() -> Task:
    class Spectral(nn.Module):
        def __init__(self) -> None:
            super().__init__()
            self.weight = nn.Parameter(torch.randn(13, 13, dtype=torch.cfloat) * 0.2)
            self.head = nn.Linear(24, 4)

        def forward(self, x: Tensor) -> Tensor:
            return self.head(torch.fft.irfft(torch.fft.rfft(x[..., 0]) @ self.weight, n=24))

    return TorchTask("complex", Spectral, data.load_series(), ADAM, loss="mse")


@show("torch", "embeddings of users and items", always=True)
def recommender() -> Task:
    def build() -> nn.Module:
        parts = {
            "users": nn.Embedding(20, 16),
            "items": nn.Embedding(30, 16),
            "head": nn.Sequential(nn.Linear(32, 32), nn.ReLU(), nn.Linear(32, 1)),
        }
        return Apply(
            lambda self, user, item: self.head(torch.cat([self.users(user), self.items(item)], 1)).squeeze(1), **parts
        )

    settings = TrainSettings(optimizer="adam", learning_rate=0.02, batch_size=16, epochs=6)
    return TorchTask("ratings", build, data.load_ratings(), settings, loss="binary_cross_entropy")


@show("torch", "bfloat16 weights", always=True)
def bfloat16_weights() -> Task:
    def build() -> nn.Module:
        return nn.Sequential(nn.Linear(8, 32), nn.ReLU(), nn.Linear(32, 3)).bfloat16()

    return TorchTask("bfloat16", build, data.load_table(), ADAM)


# transformers and peft


def _small(**more: Any) -> dict[str, Any]:
    sizes = {"hidden_size": 32, "num_hidden_layers": 2, "num_attention_heads": 2, "intermediate_size": 64}
    return {"vocab_size": 40, **sizes, **more}


@show("transformers", "BERT, classes of texts", always=True)
def bert() -> Task:
    def build() -> nn.Module:
        from transformers import BertConfig, BertForSequenceClassification  # noqa: PLC0415

        return BertForSequenceClassification(BertConfig(**_small(num_labels=3)))

    return TorchTask("bert", build, data.load_texts(), ADAM)


@show("transformers", "GPT-2, language modelling with the model's own loss", always=True)
def gpt2() -> Task:
    def build() -> nn.Module:
        from transformers import GPT2Config, GPT2LMHeadModel  # noqa: PLC0415

        return GPT2LMHeadModel(GPT2Config(vocab_size=32, n_positions=16, n_embd=32, n_layer=2, n_head=2))

    return TorchTask("gpt2", build, data.load_sentences(), ADAM, loss="model")


def _build_llama() -> nn.Module:
    from transformers import LlamaConfig, LlamaForCausalLM  # noqa: PLC0415

    return LlamaForCausalLM(LlamaConfig(**_small(vocab_size=32, max_position_embeddings=32)))


@show("transformers", "Llama, language modelling")
def llama() -> Task:
    return TorchTask("llama", _build_llama, data.load_sentences(), ADAM, loss="model")


@show("peft", "LoRA on Llama: only adapters travel", always=True)
def lora() -> Task:
    def build() -> nn.Module:
        from peft import LoraConfig, get_peft_model  # noqa: PLC0415

        settings = LoraConfig(r=8, lora_alpha=16, lora_dropout=0.05, target_modules="all-linear")
        return get_peft_model(_build_llama(), settings)

    settings = TrainSettings(optimizer="adam", learning_rate=0.01, batch_size=16, epochs=2)
    return TorchTask("lora", build, data.load_sentences(), settings, loss="model")


@show("transformers", "DistilBERT, a label for each token")
def token_classification() -> Task:
    def build() -> nn.Module:
        from transformers import DistilBertConfig, DistilBertForTokenClassification  # noqa: PLC0415

        config = DistilBertConfig(vocab_size=30, dim=32, hidden_dim=64, n_layers=2, n_heads=2, num_labels=2)
        return DistilBertForTokenClassification(config)

    return TorchTask("tags", build, data.load_tags(), ADAM)


@show("transformers", "T5, encoder and decoder")
def t5() -> Task:
    def build() -> nn.Module:
        from transformers import T5Config, T5ForConditionalGeneration  # noqa: PLC0415

        sizes = {"d_model": 32, "d_kv": 16, "d_ff": 64, "num_layers": 2, "num_heads": 2}
        return T5ForConditionalGeneration(T5Config(vocab_size=32, decoder_start_token_id=0, **sizes))

    return TorchTask("t5", build, data.load_sentences(), ADAM, loss="model")


@show("transformers", "ViT, classes of pictures")
def vit() -> Task:
    def build() -> nn.Module:
        from transformers import ViTConfig, ViTForImageClassification  # noqa: PLC0415

        sizes = _small(image_size=16, patch_size=4, num_labels=3)
        return ViTForImageClassification(
            ViTConfig(**{name: size for name, size in sizes.items() if name != "vocab_size"})
        )

    return TorchTask("vit", build, data.load_images(size=16), ADAM)


@show("transformers", "CLIP, contrastive: the batch is part of the loss", measure="loss")
def clip() -> Task:
    def build() -> nn.Module:
        from transformers import CLIPConfig, CLIPModel  # noqa: PLC0415

        text = _small(max_position_embeddings=8, eos_token_id=39, bos_token_id=0)
        vision = {name: size for name, size in _small(image_size=16, patch_size=4).items() if name != "vocab_size"}
        model = CLIPModel(CLIPConfig(text_config=text, vision_config=vision, projection_dim=16))
        return Apply(lambda self, **inputs: self.model(**inputs, return_loss=True), model=model)

    objective = Objective(
        lambda found, labels: found.loss,
        lambda found, labels: found.logits_per_image.argmax(1) == torch.arange(len(labels)),
    )
    return TorchTask("clip", build, data.load_pairs(), ADAM, loss=objective)


@show("transformers", "PatchTST, forecasts", measure="loss")
def patch_tst() -> Task:
    def build() -> nn.Module:
        from transformers import PatchTSTConfig, PatchTSTForPrediction  # noqa: PLC0415

        sizes = {"d_model": 16, "num_hidden_layers": 2, "num_attention_heads": 2, "ffn_dim": 32}
        patches = {"context_length": 24, "prediction_length": 4, "patch_length": 6, "patch_stride": 3}
        return PatchTSTForPrediction(
            PatchTSTConfig(num_input_channels=1, loss="mse", do_mask_input=False, **sizes, **patches)
        )

    return TorchTask("patches", build, data.load_series(), ADAM, loss="mse")


@show("transformers", "Mamba, a state space model")
def mamba() -> Task:
    def build() -> nn.Module:
        from transformers import MambaConfig, MambaForCausalLM  # noqa: PLC0415

        return MambaForCausalLM(MambaConfig(vocab_size=32, hidden_size=32, num_hidden_layers=2, state_size=8))

    return TorchTask("mamba", build, data.load_sentences(), ADAM, loss="model")


@show("transformers", "Mixtral, a mixture of experts")
def mixture_of_experts() -> Task:
    def build() -> nn.Module:
        from transformers import MixtralConfig, MixtralForCausalLM  # noqa: PLC0415

        sizes = _small(vocab_size=32, num_key_value_heads=1, num_local_experts=4, max_position_embeddings=32)
        return MixtralForCausalLM(MixtralConfig(**sizes))

    return TorchTask("experts", build, data.load_sentences(), ADAM, loss="model")


@show("transformers", "wav2vec 2.0 on raw sound")
def wav2vec() -> Task:
    def build() -> nn.Module:
        from transformers import Wav2Vec2Config, Wav2Vec2ForSequenceClassification  # noqa: PLC0415

        sizes = {**_small(vocab_size=8), "conv_dim": (16, 16), "conv_kernel": (8, 4), "conv_stride": (4, 2)}
        more = {"num_feat_extract_layers": 2, "num_conv_pos_embedding_groups": 2, "num_conv_pos_embeddings": 8}
        config = Wav2Vec2Config(**sizes, **more, num_labels=3, classifier_proj_size=16, mask_time_length=2)
        return Wav2Vec2ForSequenceClassification(config)

    return TorchTask("sound", build, data.load_table(columns=256), ADAM)


# timm and torchvision


def _show_timm(name: str, what: str, **options: Any) -> None:
    def build_task() -> Task:
        def build() -> nn.Module:
            import timm  # noqa: PLC0415

            return timm.create_model(name, num_classes=3, **options)

        return TorchTask(name, build, data.load_images(), ADAM)

    build_task.__name__ = f"timm_{name.removeprefix('test_')}"
    show("timm", what)(build_task)


_show_timm("test_vit", "vision transformer", img_size=32, patch_size=8)
_show_timm("test_resnet", "ResNet with BatchNorm")
_show_timm("test_efficientnet", "EfficientNet with stochastic depth", drop_path_rate=0.1)
_show_timm("test_convnext", "ConvNeXt")
_show_timm("test_mambaout", "MambaOut")
_show_timm("test_nfnet", "NFNet, scaled weight standardisation")


@show("torchvision", "ResNet-18")
def resnet18() -> Task:
    def build() -> nn.Module:
        from torchvision.models import resnet18  # noqa: PLC0415

        return resnet18(num_classes=3)

    settings = TrainSettings(learning_rate=0.02, batch_size=24, epochs=1)
    return TorchTask("resnet18", build, data.load_images(), settings)


@show("torchvision", "MobileNetV3, segmentation by LR-ASPP")
def lraspp() -> Task:
    def build() -> nn.Module:
        from torchvision.models.segmentation import lraspp_mobilenet_v3_large  # noqa: PLC0415

        return lraspp_mobilenet_v3_large(weights=None, weights_backbone=None, num_classes=2)

    settings = TrainSettings(optimizer="adam", learning_rate=0.002, batch_size=24, epochs=1)
    return TorchTask("lraspp", build, data.load_masks(channels=3), settings)


@show("torchvision", "Swin, shifted windows and stochastic depth")
def swin() -> Task:
    def build() -> nn.Module:
        from torchvision.models import SwinTransformer  # noqa: PLC0415

        return SwinTransformer([4, 4], 16, [1, 1], [2, 2], [2, 2], stochastic_depth_prob=0.1, num_classes=3)

    return TorchTask("swin", build, data.load_images(), ADAM)


# pictures and volumes elsewhere


@show("segmentation-models-pytorch", "U-Net over ResNet-18")
def unet() -> Task:
    def build() -> nn.Module:
        import segmentation_models_pytorch as smp  # noqa: PLC0415

        channels = [32, 16, 8]
        return smp.Unet("resnet18", 3, encoder_weights=None, decoder_channels=channels, in_channels=1, classes=2)

    settings = TrainSettings(optimizer="adam", learning_rate=0.002, batch_size=24, epochs=1)
    return TorchTask("unet", build, data.load_masks(), settings)


@show("monai", "U-Net for volumes")
def volumes() -> Task:
    def build() -> nn.Module:
        UNet = import_monai().networks.nets.UNet

        return UNet(3, 1, 2, channels=(4, 8, 16), strides=(2, 2), num_res_units=1, dropout=0.1)

    return TorchTask("volumes", build, data.load_masks(size=8, dimensions=3), ADAM)


@show("monai", "DenseNet for volumes")
def dense_net() -> Task:
    def build() -> nn.Module:
        DenseNet = import_monai().networks.nets.DenseNet

        return DenseNet(3, 1, 3, init_features=8, growth_rate=4, block_config=(2, 2), bn_size=2)

    return TorchTask("densenet", build, data.load_images(channels=1, size=8, dimensions=3), ADAM)


@show("vit-pytorch", "MobileViT")
def mobile_vit() -> Task:
    def build() -> nn.Module:
        from vit_pytorch.simple_vit import SimpleViT  # noqa: PLC0415

        return SimpleViT(image_size=16, patch_size=4, num_classes=3, dim=32, depth=2, heads=2, mlp_dim=64)

    return TorchTask("simplevit", build, data.load_images(size=16), ADAM)


@show("perceiver-pytorch", "Perceiver")
def perceiver() -> Task:
    def build() -> nn.Module:
        from perceiver_pytorch import Perceiver  # noqa: PLC0415

        sizes = {"num_latents": 8, "latent_dim": 16, "latent_heads": 2, "latent_dim_head": 8, "cross_dim_head": 8}
        perceiver = Perceiver(num_freq_bands=2, depth=1, max_freq=4, num_classes=3, attn_dropout=0.1, **sizes)
        return Apply(lambda self, x: self.perceiver(x.movedim(1, -1)), perceiver=perceiver)

    return TorchTask("perceiver", build, data.load_images(size=16), ADAM)


@show("diffusers", "denoising diffusion: noise and times are drawn in each pass", measure="loss")
def diffusion() -> Task:
    def build() -> nn.Module:
        from diffusers import DDPMScheduler, UNet2DModel  # noqa: PLC0415

        network = UNet2DModel(
            16, 1, 1, block_out_channels=(8, 16), layers_per_block=1, norm_num_groups=4, attention_head_dim=4,
            down_block_types=("DownBlock2D", "AttnDownBlock2D"), up_block_types=("AttnUpBlock2D", "UpBlock2D"),
        )  # fmt: skip
        schedule = DDPMScheduler(num_train_timesteps=50)

        def forward(self: Any, images: Tensor) -> tuple[Tensor, Tensor]:
            noise = torch.randn_like(images)
            times = torch.randint(0, 50, (len(images),))
            return self.network(schedule.add_noise(images, noise, times), times).sample, noise

        return Apply(forward, network=network)

    objective = Objective(
        lambda found, labels: functional.mse_loss(*found), lambda found, labels: _close(*found).flatten(1).all(1)
    )
    return TorchTask("diffusion", build, data.load_images(channels=1, size=16), ADAM, loss=objective)


# tables, series, graphs and the rest


@show("rtdl-revisiting-models", "FT-Transformer for tables")
def ft_transformer() -> Task:
    def build() -> nn.Module:
        from rtdl_revisiting_models import FTTransformer  # noqa: PLC0415

        sizes = {
            "n_blocks": 1,
            "d_block": 16,
            "attention_n_heads": 2,
            "ffn_d_hidden": 32,
            "ffn_d_hidden_multiplier": None,
        }
        dropouts = {"attention_dropout": 0.1, "ffn_dropout": 0.1, "residual_dropout": 0.0}
        model = FTTransformer(n_cont_features=8, cat_cardinalities=[], d_out=3, **sizes, **dropouts)
        return Apply(lambda self, x: self.model(x, None), model=model)

    return TorchTask("table", build, data.load_table(), ADAM)


@show("pytorch-tabnet", "TabNet, which returns its own loss beside the classes")
def tabnet() -> Task:
    def build() -> nn.Module:
        from pytorch_tabnet.tab_network import TabNet  # noqa: PLC0415

        return TabNet(8, 3, n_d=8, n_a=8, n_steps=2, group_attention_matrix=torch.eye(8))

    return TorchTask("tabnet", build, data.load_table(), ADAM)


@show("pytorch-tcn", "temporal convolutions", measure="loss")
def temporal_convolutions() -> Task:
    def build() -> nn.Module:
        from pytorch_tcn import TCN  # noqa: PLC0415

        tcn = TCN(1, [8, 8], kernel_size=3, dropout=0.1, causal=True)
        return Apply(lambda self, x: self.head(self.tcn(x.movedim(1, 2))[..., -1]), tcn=tcn, head=nn.Linear(8, 4))

    return TorchTask("tcn", build, data.load_series(), ADAM, loss="mse")


@show("torch-geometric", "graph convolutions")
def graph_convolutions() -> Task:
    def build() -> nn.Module:
        from torch_geometric.nn import DenseGCNConv, DenseSAGEConv  # noqa: PLC0415

        def forward(self: Any, x: Tensor, adj: Tensor) -> Tensor:
            hidden = self.second(self.first(x, adj).relu(), adj).relu()
            return self.head(hidden.mean(1))

        return Apply(forward, first=DenseGCNConv(4, 16), second=DenseSAGEConv(16, 16), head=nn.Linear(16, 2))

    return TorchTask("graphs", build, data.load_graphs(), ADAM)


@show("torch-geometric", "graph attention over a batch's edges")
def graph_attention() -> Task:
    def build() -> nn.Module:
        from torch_geometric.nn import GATConv, global_mean_pool  # noqa: PLC0415

        def forward(self: Any, x: Tensor, adj: Tensor) -> Tensor:
            graph, start, stop = adj.nonzero(as_tuple=True)
            edges = torch.stack([graph * x.shape[1] + start, graph * x.shape[1] + stop])
            hidden = self.attend(x.flatten(0, 1), edges).relu()
            return self.head(global_mean_pool(hidden, torch.arange(len(x)).repeat_interleave(x.shape[1])))

        return Apply(forward, attend=GATConv(4, 8, heads=2, dropout=0.1), head=nn.Linear(16, 2))

    return TorchTask("attention", build, data.load_graphs(), ADAM)


@show("snntorch", "spiking neurons, whose state lives on")
def spiking() -> Task:
    def build() -> nn.Module:
        import snntorch  # noqa: PLC0415

        cells = snntorch.Leaky(beta=0.9, init_hidden=True)

        def forward(self: Any, x: Tensor) -> Tensor:
            self.cells.reset_mem()
            return torch.stack([self.head(self.cells(self.first(x))) for _ in range(5)]).mean(0)

        return Apply(forward, first=nn.Linear(8, 32), cells=cells, head=nn.Linear(32, 3))

    return TorchTask("spiking", build, data.load_table(), ADAM)


@show("torchdiffeq", "neural differential equation")
def differential_equation() -> Task:
    def build() -> nn.Module:
        from torchdiffeq import odeint  # noqa: PLC0415

        def forward(self: Any, x: Tensor) -> Tensor:
            actual = odeint(lambda _, y: self.slope(y), self.first(x), torch.tensor([0.0, 1.0]), method="rk4")
            return self.head(actual[-1])

        slope = nn.Sequential(nn.Linear(16, 16), nn.Tanh())
        return Apply(forward, first=nn.Linear(8, 16), slope=slope, head=nn.Linear(16, 3))

    return TorchTask("ode", build, data.load_table(), ADAM)


@show("pykan", "Kolmogorov-Arnold network")
def kolmogorov_arnold() -> Task:
    def build() -> nn.Module:
        from kan import KAN  # noqa: PLC0415

        # It would fit its first splines to noise with torch.linalg.lstsq, whose last bits differ from call to call.
        return KAN(width=[8, 4, 3], grid=3, k=3, noise_scale=0, auto_save=False, symbolic_enabled=False)

    return TorchTask("kan", build, data.load_table(), ADAM)


@show("x-transformers", "decoder with rotary positions")
def rotary_decoder() -> Task:
    def build() -> nn.Module:
        from x_transformers import Decoder, TransformerWrapper  # noqa: PLC0415

        layers = Decoder(dim=32, depth=2, heads=2, rotary_pos_emb=True, attn_dropout=0.1)
        model = TransformerWrapper(num_tokens=32, max_seq_len=16, attn_layers=layers)
        return Apply(lambda self, input_ids: self.model(input_ids), model=model)

    objective = Objective(
        lambda scores, labels: functional.cross_entropy(scores[:, :-1].flatten(0, 1), labels[:, 1:].flatten()),
        lambda scores, labels: scores[:, :-1].argmax(2) == labels[:, 1:],
    )
    return TorchTask("rotary", build, data.load_sentences(), ADAM, loss=objective)


@show("mambapy", "Mamba in plain torch", measure="loss")
def mamba_in_torch() -> Task:
    def build() -> nn.Module:
        from mambapy.mamba import Mamba, MambaConfig  # noqa: PLC0415

        cells = Mamba(MambaConfig(d_model=16, n_layers=1))
        parts = {"first": nn.Linear(1, 16), "cells": cells, "head": nn.Linear(16, 4)}
        return Apply(lambda self, x: self.head(self.cells(self.first(x))[:, -1]), **parts)

    return TorchTask("mambapy", build, data.load_series(), ADAM, loss="mse")


@show("nflows", "normalizing flow: a likelihood above 1 is a loss below 0", measure="loss")
def normalizing_flow() -> Task:
    def build() -> nn.Module:
        from nflows.distributions import StandardNormal  # noqa: PLC0415
        from nflows.flows import Flow  # noqa: PLC0415
        from nflows.transforms import CompositeTransform, MaskedAffineAutoregressiveTransform  # noqa: PLC0415

        layers = [MaskedAffineAutoregressiveTransform(8, 16) for _ in range(2)]
        flow = Flow(CompositeTransform(layers), StandardNormal([8]))
        return Apply(lambda self, x: self.flow.log_prob(x), flow=flow)

    objective = Objective(lambda found, labels: -found.mean(), lambda found, labels: found > -14.0)
    return TorchTask("flow", build, data.load_table(), ADAM, loss=objective)


# without torch


@show("scikit-learn", "logistic regression by partial_fit", always=True)
def scikit_learn() -> Task:
    from tests.zoo.other_libraries import ScikitTask  # noqa: PLC0415

    return ScikitTask()


@show("flax", "a perceptron in JAX")
def flax_perceptron() -> Task:
    from tests.zoo.other_libraries import FlaxTask  # noqa: PLC0415

    return FlaxTask()


def list_names(zoo: Mapping[str, Architecture], always: bool) -> list[str]:
    """Return the names of all architectures, or of those that ``make test`` tries."""
    return [name for name, architecture in zoo.items() if architecture.always or not always]
