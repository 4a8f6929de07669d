# Prints reference.json for test_statistics.py. Usage: Rscript reference.R > reference.json
suppressMessages({library(pROC); library(metafor); library(survival); library(brglm2)})
i <- 1:120
x <- round(2 * sin(1.7 * i), 1); other <- round(x + cos(2.9 * i), 1); noise <- 2.5 * sin(0.37 * i^2)
y <- as.integer(x + noise > 0.5); number <- x + noise; person <- (i - 1) %/% 3
time <- ceiling(5 * exp(-number / 2)); event <- as.integer(i %% 4 != 0)
out <- list()
a <- roc(y, x, direction = "<", quiet = TRUE); b <- roc(y, other, direction = "<", quiet = TRUE)
out$auc <- c(auc(a), sqrt(var(a)))
out$auc_interval <- ci.auc(a)[c(1, 3)]
out$auc_difference <- c(auc(a) - auc(b), (auc(a) - auc(b)) / roc.test(a, b)$statistic)
fit <- concordance(Surv(time, event) ~ x, reverse = TRUE); out$c_index <- c(fit$concordance, sqrt(fit$var * 120 / 119))
fit <- concordance(Surv(time, event) ~ x, reverse = TRUE, cluster = person)
out$c_index_clustered <- c(fit$concordance, sqrt(fit$var * 40 / 39))
jackknife <- function(fit) {
  steps <- (model.matrix(fit) %*% summary(fit)$cov.unscaled)[, 2] * residuals(fit, "response") / (1 - hatvalues(fit))
  c(coef(fit)[2], sd(steps) * 119 / sqrt(120))
}
out$logistic_slope <- jackknife(glm(y ~ x, binomial, method = "brglmFit", type = "AS_mean", epsilon = 1e-12))
out$linear_slope <- jackknife(lm(number ~ x))
fit <- coxph(Surv(time, event) ~ x, ties = "breslow", robust = TRUE)
penalised <- function(slope) with(coxph(Surv(time, event) ~ x, ties = "breslow", init = slope, iter.max = 0), loglik[1] - log(var[1]) / 2)
out$cox_slope <- c(optimize(penalised, c(0, 1), maximum = TRUE, tol = 1e-9)$maximum, sqrt(fit$var))
out$expected_events <- (event - residuals(coxph(Surv(time, event) ~ offset(x), ties = "breslow")))[1:4]
values <- c(0.81, 0.70, 0.88, 0.76); errors <- c(0.03, 0.02, 0.04, 0.025)
fit <- rma(values, sei = errors, weights = c(200, 600, 100, 300), method = "FE"); out$pooled <- c(fit$b, fit$se)
logits <- function(...) rma(qlogis(values), sei = errors / values / (1 - values), control = list(threshold = 1e-12), ...)
fit <- logits(test = "adhoc")
out$random_effects <- c(plogis(c(fit$b, fit$ci.lb, fit$ci.ub)), sqrt(fit$tau2), fit$I2 / 100, fit$QEp)
fit <- predict(logits(), pi.type = "Riley"); out$prediction <- plogis(c(fit$pi.lb, fit$pi.ub))
values <- c(0.78, 0.77, 0.79, 0.78); fit <- logits(test = "adhoc"); out$agreeing <- plogis(c(fit$ci.lb, fit$ci.ub))
versions <- sapply(c("base", "pROC", "metafor", "survival", "brglm2"), function(name) paste(name, packageVersion(name)))
lines <- sapply(out, function(numbers) paste(signif(numbers, 9), collapse = ", "))
cat('{\n "versions": "', toString(versions), '"', sprintf(',\n "%s": [%s]', names(out), lines), "\n}\n", sep = "")
