"""The methods of peft are exported with the chain's outputs."""

import pytest

from tests.support.chats import require_exported, write_chat_model

pytestmark = [pytest.mark.zoo, pytest.mark.slow]

LAYERS = {"target_modules": ["q_proj", "v_proj"]}
PROMPT = {"num_virtual_tokens": 3}
PLAIN = (
    "Lora BOFT Beft Lily LoHa LoKr OFT Vera Frod Pvera FourierFT Glora HRA UniLora Miss RandLora Road Hira Shira "
    "WaveFT OSF Delora Gralora TinyLora Psoft Peanut Supertuning Deft Paca Adamss"
)
CONFIGURATIONS = [
    *((name, LAYERS) for name in PLAIN.split()),
    *(("Lora", {"init_lora_weights": each}) for each in ("gaussian", "pissa", "pissa_niter_2", "olora", "orthogonal")),
    *(("Lora", {each: True}) for each in ("use_dora", "use_rslora", "lora_bias")),
    ("Lora", {"bias": "all"}),
    ("Lora", {"target_modules": "all-linear", "lora_dropout": 0.1}),
    ("Lora", {"target_modules": ["embed_tokens", "lm_head"]}),
    ("Lora", {"target_modules": [], "target_parameters": ["q_proj.weight"]}),
    ("Lora", {"modules_to_save": ["lm_head", "embed_tokens"]}),
    ("Lora", {"trainable_token_indices": [3, 4]}),
    ("Lora", {"rank_pattern": {"q_proj": 2}, "alpha_pattern": {"v_proj": 3}}),
    ("Lora", {"layer_replication": [(0, 1), (0, 1)]}),
    ("Lora", {"alora_invocation_tokens": [4]}),
    ("Lora", {"task_type": None}),
    ("Vera", {"save_projection": False}),
    ("AdaLora", {"total_step": 10}),
    ("VBLoRA", {"vector_length": 16}),
    ("VBLoRA", {"vector_length": 16, "save_only_topk_weights": True}),
    ("C3A", {"block_size": 16}),
    ("IA3", {}),
    ("LNTuning", {}),
    ("TrainableTokens", {"token_indices": [3, 4]}),
    ("AdaptionPrompt", {"adapter_len": 2, "adapter_layers": 1}),
    ("PromptTuning", PROMPT),
    ("PrefixTuning", PROMPT),
    ("PrefixTuning", PROMPT | {"prefix_projection": True, "encoder_hidden_size": 8}),
    ("PromptEncoder", PROMPT | {"encoder_hidden_size": 8}),
]


@pytest.fixture(scope="module")
def base(tmp_path_factory):
    return write_chat_model(tmp_path_factory.mktemp("base"))


@pytest.mark.parametrize(("method", "options"), CONFIGURATIONS, ids=str)
def test_an_adapter_is_exported(base, tmp_path, monkeypatch, caplog, method, options):
    # Share the base, as a real one is.
    monkeypatch.setattr("flobc.learning.frameworks.pytorch.model_factory._LARGE_BASE", 1)
    monkeypatch.setattr("gc.collect", lambda: 0)  # it would take most of the time
    adapter = getattr(pytest.importorskip("peft"), f"{method}Config")(**{"task_type": "CAUSAL_LM", **options})
    report = require_exported(base, tmp_path / "out", adapter=adapter)
    assert ("will confirm only the vector" in caplog.text) == (report is None)
